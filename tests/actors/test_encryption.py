"""Which connections are encrypted, and what a client reports when a handshake fails."""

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
from kvorum.client.target import resolve_target
from kvorum.config import Config, ConfigError
from tests.cluster.harness.cluster import until

HERE, THERE = "127.0.0.1:7101", "192.0.2.1:7101"
CONFIG = """
nodes:
  - {name: node1, id: 1, host: 192.0.2.1, client_port: 7101, peer_port: 7201}
"""


@pytest.fixture
def key(tmp_path):
    """A cluster key in a data directory."""
    (tmp_path / "data").mkdir()
    return make_key(tmp_path / "data")


@pytest.fixture
def public_key(key):
    """The key as `kvorum key show` prints it."""
    return client_port_keys(key).public.hex()


def test_by_default_only_loopback_connections_are_unencrypted():
    assert not Encryption("auto").covers(HERE)
    assert not Encryption("auto").covers("localhost:7101")
    for other in (THERE, "node1:7101", "127.0.0.1.example.org:7101"):
        assert Encryption("auto").covers(other)
        assert not Encryption("never").covers(other)
    assert Encryption("always").covers(HERE)


def test_a_client_without_the_key_does_not_fall_back_to_plain_text():
    """Anyone could be answering, and the first message is the login."""
    assert WITHOUT_KEY.keys_for(HERE) is None
    with pytest.raises(NoPublicKey, match=r"192\.0\.2\.1:7101 .* `kvorum key show`"):
        WITHOUT_KEY.keys_for(THERE)
    with pytest.raises(NoPublicKey):
        Clerk(THERE)


def test_the_client_port_keys_are_derived_from_the_cluster_key(tmp_path, key, public_key):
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


def test_the_public_key_comes_from_the_config_a_key_file_or_an_argument(tmp_path, public_key):
    config, login = tmp_path / "config.yaml", tmp_path / "shop.key"
    config.write_text(f"data_directory: nowhere\n{CONFIG}")
    with pytest.raises(NoPublicKey):
        resolve_target(config)

    login.write_text(json.dumps({"user": "shop", "secret": "00", "public_key": public_key}))
    told = bytes.fromhex(public_key)
    assert resolve_target(config, login).encryption.public_key == told
    assert resolve_target(THERE, login).encryption.public_key == told
    assert resolve_target(THERE, None, public_key).encryption.public_key == told
    assert resolve_target(HERE, None, public_key).encryption.covers(HERE)  # the end of a tunnel
    config.write_text(f"data_directory: nowhere\nsecurity:\n  public_key: {public_key}\n{CONFIG}")
    assert resolve_target(config).encryption == Encryption("auto", told)


def test_plain_text_must_be_requested_explicitly(tmp_path):
    assert not resolve_target(THERE, None, NONE).encryption.covers(THERE)
    config = tmp_path / "config.yaml"
    config.write_text(f"security:\n  client_encryption: never\n{CONFIG}")
    assert not resolve_target(config).encryption.covers(THERE)
    for wrong in ("", "ab", 64 * "g"):
        with pytest.raises(ConfigError, match="64 hex digits"):
            encryption_by(wrong)


@pytest.fixture
def serve():
    """A factory that opens a port like a node does, and returns its address and socket."""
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
        ("encrypted", None, "require encryption; pass the cluster"),
        ("plain", "own", "do not use encryption, but this client requires it"),
        ("encrypted", "other", "public_key is wrong"),
    ],
)
def test_a_clerk_explains_why_no_server_accepts_it(
    key, public_key, serve, server, client, sentence
):
    """A man in the middle has a different key, and must receive nothing."""
    at, router = serve(client_port_keys(key) if server == "encrypted" else None)
    public = {"own": public_key, "other": 64 * "7", None: None}[client]
    with Clerk(at, timeout=0.5, login=("ann", "secret"), public_key=public) as clerk:

        def told():
            with pytest.raises(Unavailable) as error:
                clerk.put("colour", "red")
            return sentence in str(error.value)

        until(told)
    assert not router.poll(0)


def test_peers_do_not_share_an_io_thread_with_client_handshakes(key, serve):
    """A thousand clients connecting at once keep a libzmq thread busy for seconds."""
    _, for_clients = serve(client_port_keys(key))
    _, for_nodes = serve(client_port_keys(key), PEER_DOMAIN)
    assert for_clients.getsockopt(zmq.AFFINITY) & for_nodes.getsockopt(zmq.AFFINITY) == 0
