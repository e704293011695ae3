"""actors/net/curve.py: who encrypts, and what is said where it fails."""

import json

import pytest
import zmq

from kvorum import Clerk, Unavailable
from kvorum.actors.net.curve import (
    NONE,
    WITHOUT_KEY,
    Encryption,
    NoPublicKey,
    encryption_by,
    encryption_of,
    port_keys,
)
from kvorum.actors.net.keys import client_port_keys, make_key
from kvorum.actors.net.sockets import CLIENT_DOMAIN, IO_THREADS, PEER_DOMAIN, listen, tcp_router
from kvorum.client.arguments import target_of
from kvorum.config import Config, ConfigError
from tests.cluster.harness.cluster import until

HERE, THERE = "127.0.0.1:7101", "192.0.2.1:7101"
CONFIG = """
nodes:
  - {name: node1, id: 1, host: 192.0.2.1, client_port: 7101, peer_port: 7201}
"""


@pytest.fixture
def key(tmp_path):
    """The key of a cluster, in its data directory."""
    (tmp_path / "data").mkdir()
    return make_key(tmp_path / "data")


@pytest.fixture
def public_key(key):
    """As `kvorum key show` prints it."""
    return client_port_keys(key).public.hex()


def test_only_connections_within_a_machine_are_in_plain_text():
    """Unless the configuration says something else."""
    assert not Encryption("auto").covers(HERE)
    assert not Encryption("auto").covers("localhost:7101")
    for other in (THERE, "node1:7101", "127.0.0.1.example.org:7101"):
        assert Encryption("auto").covers(other)
        assert not Encryption("never").covers(other)
    assert Encryption("always").covers(HERE)


def test_a_client_without_the_key_does_not_fall_back_to_plain_text():
    """Whoever answers could be anybody, and the login comes first."""
    assert WITHOUT_KEY.keys_for(HERE) is None
    with pytest.raises(NoPublicKey, match=r"192\.0\.2\.1:7101 .* `kvorum key show`"):
        WITHOUT_KEY.keys_for(THERE)
    with pytest.raises(NoPublicKey):
        Clerk(THERE)


def test_whoever_has_the_clusters_key_needs_nothing_else(tmp_path, key, public_key):
    """The port's own keys follow from it, and do not tell it."""
    config = Config(data_directory=tmp_path / "data")
    encryption = encryption_of(config)
    assert encryption.public_key.hex() == public_key
    (here,) = config.nodes[:1]
    assert port_keys(config, here, key) is None
    there = here._replace(host="192.0.2.1")
    keys, of_client = port_keys(config, there, key), encryption.keys_for(there.client)
    assert keys
    assert of_client
    assert keys.public == of_client.server
    assert key.secret not in keys
    assert keys.secret.hex() not in repr(keys)


def test_others_are_told_the_public_key(tmp_path, public_key):
    """By the configuration, by the file of a user's key, or by an argument."""
    config, login = tmp_path / "config.yaml", tmp_path / "shop.key"
    config.write_text(f"data_directory: nowhere\n{CONFIG}")
    with pytest.raises(NoPublicKey):
        target_of(config)

    login.write_text(json.dumps({"user": "shop", "secret": "00", "public_key": public_key}))
    told = bytes.fromhex(public_key)
    assert target_of(config, login).encryption.public_key == told
    assert target_of(THERE, login).encryption.public_key == told
    assert target_of(THERE, None, public_key).encryption.public_key == told
    assert target_of(HERE, None, public_key).encryption.covers(HERE)  # the end of a tunnel
    config.write_text(f"data_directory: nowhere\nsecurity:\n  public_key: {public_key}\n{CONFIG}")
    assert target_of(config).encryption == Encryption("auto", told)


def test_plain_text_must_be_wanted_in_words(tmp_path):
    """As the nodes must have it in their configuration."""
    assert not target_of(THERE, None, NONE).encryption.covers(THERE)
    config = tmp_path / "config.yaml"
    config.write_text(f"security:\n  client_encryption: never\n{CONFIG}")
    assert not target_of(config).encryption.covers(THERE)
    for wrong in ("", "ab", 64 * "g"):
        with pytest.raises(ConfigError, match="64 hex digits"):
            encryption_by(wrong)


@pytest.fixture
def serve():
    """Open ports as nodes do; each returns its address and its socket."""
    context = zmq.Context(IO_THREADS)
    ports, routers = [], []

    def open_port(keys, domain=CLIENT_DOMAIN):
        ports.append(listen("127.0.0.1", 0))
        routers.append(tcp_router(context, ports[-1], 1_000, domain, keys))
        endpoint = routers[-1].getsockopt_string(zmq.LAST_ENDPOINT)
        return endpoint.removeprefix("tcp://"), routers[-1]

    yield open_port
    for router, port in zip(routers, ports, strict=True):
        router.close()
        port.close()
    context.destroy(linger=0)


@pytest.mark.parametrize(
    ("server", "client", "sentence"),
    [
        ("encrypted", None, "take only encrypted connections: this clerk needs their public_key"),
        ("plain", "own", "speak plain text, and this clerk only encrypts"),
        ("encrypted", "other", "public_key is not theirs"),
    ],
)
def test_a_clerk_says_why_no_server_takes_it(key, public_key, serve, server, client, sentence):
    """A man in the middle has another key: nothing is told to him."""
    at, router = serve(client_port_keys(key) if server == "encrypted" else None)
    public = {"own": public_key, "other": 64 * "7", None: None}[client]
    with Clerk(at, timeout=0.5, login=("ann", "secret"), public_key=public) as clerk:

        def told():
            with pytest.raises(Unavailable) as error:
                clerk.put("colour", "red")
            return sentence in str(error.value)

        until(told)
    assert not router.poll(0)


def test_other_nodes_do_not_wait_for_the_handshakes_of_clients(key, serve):
    """A thousand clients that connect at once keep one of libzmq's threads busy for seconds."""
    _, for_clients = serve(client_port_keys(key))
    _, for_nodes = serve(client_port_keys(key), PEER_DOMAIN)
    assert for_clients.getsockopt(zmq.AFFINITY) & for_nodes.getsockopt(zmq.AFFINITY) == 0
