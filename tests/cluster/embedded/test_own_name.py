"""Where an embedded node listens if its address is a host name. No process is started here."""

import socket
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest
import yaml

import kvorum
from kvorum.cluster.embedded import directory, opening, startup
from kvorum.cluster.handle import ClusterHandle
from kvorum.cluster.operations.members import MemberChanges
from kvorum.config import EMBEDDED_CONFIG, is_ip_address
from kvorum.host import members_file
from kvorum.host.markers import FIRST_START
from kvorum.net import addresses
from kvorum.net.keys import export_key, read_key
from tests.support.needs import needs_loopback_range
from tests.support.ports import reserve_base_port

HOSTS = {
    "h1": "192.0.2.1",
    "h1.example": "127.0.0.1",
    "h1.public": "192.0.2.1",
    "alias": "127.0.1.1",
    "db.test": "127.0.0.1",
    "h1.localhost": "127.0.0.1",
    "localhost.localdomain": "127.0.1.1",
}


@pytest.fixture(autouse=True)
def machine(monkeypatch):
    """Call this machine H1, and give it `HOSTS`. All of those names bind 127.0.0.1."""
    monkeypatch.setattr(socket, "gethostname", lambda: "H1")
    monkeypatch.setattr(directory, "look_up", lambda host: (HOSTS.get(host, host),))
    monkeypatch.setattr(addresses, "look_up", lambda _: ("127.0.0.1",))
    monkeypatch.setattr(startup, "start_daemon", Mock(return_value=""))


@pytest.fixture
def data(tmp_path):
    """The directory of a stopped single node without an address."""
    data = tmp_path / "data"
    (data / "node1" / "log").mkdir(parents=True)
    directory.create(data)
    FIRST_START.remove(data)
    return data


@pytest.fixture
def port():
    return reserve_base_port() + 1


def listen_address_after_open(data: Path, address: str) -> str | None:
    kvorum.open(data, address=address).close()
    return startup.load(data).config.host.listen_address


def set_host_section(data: Path, section: dict[str, object]) -> None:
    file = data / EMBEDDED_CONFIG
    file.write_text(yaml.safe_dump(yaml.safe_load(file.read_text()) | {"host": section}))


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("h1", "::"),
        ("h1.example", "::"),
        ("alias", "::"),
        ("h1.public", None),
        ("db.test", None),
        ("127.0.1.1", None),
        ("h1.localhost", None),
        ("localhost.localdomain", None),
    ],
)
def test_only_the_machines_own_name_listens_on_all_interfaces(data, port, host, expected):
    assert listen_address_after_open(data, f"{host}:{port}") == expected


def test_a_machine_that_is_called_localhost_stays_local(data, port, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "localhost")
    assert listen_address_after_open(data, f"localhost:{port}") is None


def test_an_explicit_listen_address_wins_and_survives_a_move(data, port):
    set_host_section(data, {"listen_address": "127.0.0.1"})
    assert listen_address_after_open(data, f"h1:{port}") == "127.0.0.1"
    assert listen_address_after_open(data, f"db.test:{port}") == "127.0.0.1"


def test_other_settings_of_the_host_are_kept(data, port):
    set_host_section(data, {"listen_peer_port": port + 1})
    assert listen_address_after_open(data, f"h1:{port}") == "::"
    assert listen_address_after_open(data, f"db.test:{port}") is None
    assert startup.load(data).config.host.listen_peer_port == port + 1


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("h1", "127.0.0.1", None),
        ("db.test", "127.0.0.1", None),
        ("h1", "h1.example", "::"),
        ("db.test", "db.test", "::"),
        ("localhost", "db.test", "::"),
        ("127.0.0.1", "db.test", "::"),
    ],
)
def test_a_move_away_from_a_name_stops_listening_everywhere(data, port, old, new, expected):
    listen_address_after_open(data, f"{old}:{port}")
    set_host_section(data, {"listen_address": "::"})
    assert listen_address_after_open(data, f"{new}:{port + 1}") == expected


def test_a_move_is_not_refused_because_the_running_node_has_the_port(data, port, monkeypatch):
    listen_address_after_open(data, f"h1:{port}")
    with socket.create_server(("127.0.0.1", port)) as running_node:
        monkeypatch.setattr(opening, "has_supervisor", lambda _: True)
        monkeypatch.setattr(ClusterHandle, "stop_supervisor", lambda _: running_node.close())
        assert listen_address_after_open(data, f"127.0.0.1:{port}") is None


@needs_loopback_range
@pytest.mark.parametrize(
    ("old", "new", "is_own_port"),
    [
        ("h1", "127.0.0.2", True),  # it listens on all interfaces
        ("db.test", "127.0.0.1", True),
        ("127.0.0.1", "db.test", True),
        ("db.test", "127.0.0.2", False),
        ("localhost", "127.0.0.2", False),
        ("127.0.0.2", "127.0.0.1", False),
    ],
)
@pytest.mark.parametrize("other_host", [None, "h1", "127.0.0.1"])
def test_member_move_tells_the_node_from_another_program(
    data, port, monkeypatch, old, new, is_own_port, other_host
):
    """With `other_host`, the command runs in the directory of another node on this machine."""
    listen_address_after_open(data, f"{other_host}:{port + 1}" if other_host else f"{old}:{port}")
    changes = MemberChanges.__new__(MemberChanges)
    changes._cluster = startup.load(data)
    monkeypatch.setattr(
        addresses, "look_up", lambda host: (host if is_ip_address(host) else "127.0.0.1",)
    )
    node_id = 2 if other_host else 1
    before, node = (directory.node_at(f"{host}:{port}", node_id) for host in (old, new))
    refusal = pytest.raises(kvorum.ConfigError, match="in use by another program")
    with socket.create_server(("", port)), nullcontext() if is_own_port else refusal:
        changes._check_ports_free(node, before)


@pytest.mark.parametrize("is_empty", [False, True])
def test_the_error_for_an_address_that_does_not_resolve_names_it(data, monkeypatch, is_empty):
    for module in (directory, addresses):
        monkeypatch.setattr(module, "look_up", Mock(side_effect=socket.gaierror()))
    key = export_key(read_key(data))
    path = data.with_name("empty") if is_empty else data
    with pytest.raises(kvorum.OpenError, match=r"h9\.invalid is not an address of this host"):
        kvorum.open(path, address="h9.invalid", join="127.0.0.1:1", key=key)


def test_a_directory_that_does_not_move_is_left_alone(data, port):
    listen_address_after_open(data, f"h1:{port}")
    set_host_section(data, {})
    assert listen_address_after_open(data, f"h1:{port}") is None


def test_the_listen_address_follows_a_move_that_the_cluster_has_recorded(data, port):
    listen_address_after_open(data, f"127.0.0.1:{port}")
    for host, expected in ("h1", "::"), ("127.0.0.1", None):
        known = members_file.read_members_file(data)
        moved = directory.node_at(f"{host}:{port}")
        members_file.write_members_file(data, known._replace(updated=(moved,)))
        assert listen_address_after_open(data, moved.client) == expected


def test_a_host_does_not_join_while_its_port_is_taken_on_another_interface(data, port, monkeypatch):
    monkeypatch.setattr(startup, "RELEASE_S", 0)
    monkeypatch.setattr(directory, "is_free", lambda _, host: host != "::")
    key = export_key(read_key(data))
    with pytest.raises(kvorum.OpenError, match="is in use"):
        kvorum.open(data.with_name("new"), address=f"h1:{port}", join="127.0.0.1:1", key=key)


@pytest.mark.parametrize(("port_offset", "restarts"), [(0, 1), (1, 0)])
def test_a_move_to_a_taken_port_leaves_the_node_as_it_was(
    data, port, monkeypatch, port_offset, restarts
):
    """Only with the same port must the node stop to find out who has it."""
    listen_address_after_open(data, f"127.0.0.1:{port}")
    before = (data / EMBEDDED_CONFIG).read_text()
    stop, restart = Mock(), Mock()
    monkeypatch.setattr(opening, "has_supervisor", lambda _: True)
    monkeypatch.setattr(ClusterHandle, "stop_supervisor", stop)
    monkeypatch.setattr(startup, "restart", restart)
    monkeypatch.setattr(startup, "RELEASE_S", 0)
    monkeypatch.setattr(directory, "is_free", lambda _, host: host != "::")

    with pytest.raises(kvorum.OpenError, match="is in use"):
        kvorum.open(data, address=f"h1:{port + port_offset}")

    assert (data / EMBEDDED_CONFIG).read_text() == before
    assert stop.call_count == restart.call_count == restarts


def test_a_listen_address_that_is_set_after_a_recorded_move_stays(data, port):
    listen_address_after_open(data, f"db.test:{port}")
    moved = directory.node_at(f"127.0.0.1:{port}")
    known = members_file.read_members_file(data)
    members_file.write_members_file(data, known._replace(updated=(moved,)))
    listen_address_after_open(data, moved.client)

    set_host_section(data, {"listen_address": "::"})

    assert listen_address_after_open(data, moved.client) == "::"
