"""Which connections are encrypted, and what a client reports when a handshake fails."""

import json

import pytest
import zmq

from kvorum import Clerk, Unavailable
from kvorum.client.target import check_target, resolve_target
from kvorum.config import Config, ConfigError
from kvorum.net.curve import (
    NONE,
    WITHOUT_KEY,
    Encryption,
    NoPublicKey,
    configured_encryption,
    encryption_with_key,
    port_keys,
)
from kvorum.net.keys import client_port_keys, make_key
from kvorum.net.sockets import CLIENT_DOMAIN, IO_THREADS, PEER_DOMAIN, listen, tcp_router
from tests.support.waiting import until

LOOPBACK, REMOTE = "127.0.0.1:7101", "192.0.2.1:7101"
CONFIG = """
nodes:
  - {name: node1, id: 1, host: 192.0.2.1, client_port: 7101, peer_port: 7201}
"""


@pytest.fixture
def key(tmp_path):
    """Create a cluster key in a data directory."""
    (tmp_path / "data").mkdir()
    return make_key(tmp_path / "data")


@pytest.fixture
def public_key(key):
    """Return the cluster's public key in hex, as `kvorum key show` prints it."""
    return client_port_keys(key).public.hex()


def test_by_default_only_loopback_connections_are_unencrypted():
    assert not Encryption("auto").covers(LOOPBACK)
    assert not Encryption("auto").covers("localhost:7101")
    for other in (REMOTE, "node1:7101", "127.0.0.1.example.org:7101"):
        assert Encryption("auto").covers(other)
        assert not Encryption("never").covers(other)
    assert Encryption("always").covers(LOOPBACK)


def test_a_client_without_the_key_does_not_fall_back_to_plain_text():
    """The server would be unauthenticated, and the first message contains the credentials."""
    assert WITHOUT_KEY.server_keys(LOOPBACK) == (b"",)
    with pytest.raises(NoPublicKey, match=r"192\.0\.2\.1:7101 .* `kvorum key show`"):
        WITHOUT_KEY.server_keys(REMOTE)
    with pytest.raises(NoPublicKey):
        Clerk(REMOTE).get("k")


def test_the_client_port_keys_are_derived_from_the_cluster_key(tmp_path, key, public_key):
    config = Config(data_directory=tmp_path / "data")
    encryption = configured_encryption(config)
    assert encryption.public_keys == (bytes.fromhex(public_key),)
    (local_node,) = config.nodes[:1]
    assert port_keys(config, local_node, key) is None
    remote_node = local_node._replace(host="192.0.2.1")
    server_keys, client_keys = (
        port_keys(config, remote_node, key),
        encryption.server_keys(remote_node.client),
    )
    assert server_keys
    assert client_keys == (server_keys.public,)
    assert key.secret not in server_keys
    assert server_keys.secret.hex() not in repr(server_keys)


def test_the_public_key_comes_from_the_config_a_key_file_or_an_argument(tmp_path, public_key):
    config, key_file = tmp_path / "config.yaml", tmp_path / "shop.key"
    config.write_text(f"data_directory: nowhere\n{CONFIG}")
    with pytest.raises(NoPublicKey):
        check_target(resolve_target(config))

    key_file.write_text(json.dumps({"user": "shop", "secret": "00", "public_key": public_key}))
    key_bytes = bytes.fromhex(public_key)
    assert resolve_target(config, key_file).encryption.public_keys == (key_bytes,)
    assert resolve_target(REMOTE, key_file).encryption.public_keys == (key_bytes,)
    assert resolve_target(REMOTE, None, public_key).encryption.public_keys == (key_bytes,)
    # An explicit key enables encryption on loopback too, which may be the end of a tunnel.
    assert resolve_target(LOOPBACK, None, public_key).encryption.covers(LOOPBACK)
    config.write_text(f"data_directory: nowhere\nsecurity:\n  public_key: {public_key}\n{CONFIG}")
    assert resolve_target(config).encryption == Encryption("auto", (key_bytes,))


def test_plain_text_must_be_requested_explicitly(tmp_path):
    assert not resolve_target(REMOTE, None, NONE).encryption.covers(REMOTE)
    config = tmp_path / "config.yaml"
    config.write_text(f"security:\n  client_encryption: never\n{CONFIG}")
    assert not resolve_target(config).encryption.covers(REMOTE)
    for invalid_key in ("", "ab", 64 * "g"):
        with pytest.raises(ConfigError, match="64 hex digits"):
            encryption_with_key(invalid_key)


@pytest.fixture
def serve():
    """Return a function that opens a port as a node does, and returns its endpoint and socket."""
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
    ("server", "client", "explanation"),
    [
        ("encrypted", None, "or the nodes require public_key"),
        ("plain", "own", "do not use encryption, but this client requires it"),
        ("encrypted", "other", "public_key is wrong"),
    ],
)
def test_a_clerk_explains_why_no_server_accepts_it(
    key, public_key, serve, server, client, explanation
):
    """The server may be a man in the middle with another key, so it must receive no message."""
    endpoint, router = serve(client_port_keys(key) if server == "encrypted" else None)
    public = {"own": public_key, "other": 64 * "7", None: None}[client]
    with Clerk(endpoint, timeout=0.5, login=("ann", "secret"), public_key=public) as clerk:

        def is_explained():
            with pytest.raises(Unavailable) as error:
                clerk.put("colour", "red")
            return explanation in str(error.value)

        until(is_explained)
    assert not router.poll(0)


def test_peers_do_not_share_an_io_thread_with_client_handshakes(key, serve):
    """A thousand clients connecting at once keep a libzmq thread busy for seconds."""
    _, client_router = serve(client_port_keys(key))
    _, peer_router = serve(client_port_keys(key), PEER_DOMAIN)
    assert client_router.getsockopt(zmq.AFFINITY) & peer_router.getsockopt(zmq.AFFINITY) == 0
