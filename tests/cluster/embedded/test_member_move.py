"""`kvorum member move` of a real embedded node that listens on all interfaces."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.embedded import directory, startup
from kvorum.cluster.operations.processes import shut_down
from kvorum.host.markers import last_address
from kvorum.messages.supervisor import ChildState
from kvorum.net.addresses import is_free
from tests.cluster.embedded.processes import run, supervisor_pid
from tests.support.needs import needs_loopback_range
from tests.support.ports import reserve_base_port
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, needs_loopback_range]


@pytest.fixture
def port() -> int:
    return reserve_base_port() + 1


@pytest.fixture
def data(tmp_path, port, monkeypatch) -> Iterator[Path]:
    """A node under `kvorum up`. Its host, localhost, counts as the machine's own name."""

    def host_section(_settings: object, host: str) -> dict[str, str]:
        return {"listen_address": directory.EVERY_INTERFACE} if host == "localhost" else {}

    data = tmp_path / "data"
    kvorum.open(data, timeout=DEADLINE_S).close()
    monkeypatch.setattr(directory, "_host_section", host_section)
    kvorum.open(data, address=f"localhost:{port}", timeout=DEADLINE_S).close()
    shut_down(startup.load(data))
    run(data, "kvorum", "up", "--detach")
    yield data
    shut_down(startup.load(data))


def test_a_move_ends_after_the_restart_and_the_next_open_keeps_kvorum_up(data, port):
    supervisor = supervisor_pid(data)
    old_pid = startup.load(data).reports()["node1"].pid
    address = f"127.0.0.2:{port}"

    assert launcher.main(["member", "move", "node1", address, "--data", str(data)]) == 0

    cluster = startup.load(data)
    process = cluster.reports()["node1"]
    assert cluster.config.nodes[0].client == address
    assert process.state is ChildState.RUNNING and process.pid != old_pid

    with kvorum.open(data, address=address, timeout=DEADLINE_S) as db:
        db.put("key", "value")
    assert supervisor_pid(data) == supervisor
    assert is_free(port, "127.0.0.1"), "the node no longer listens on all interfaces"


def test_a_second_move_does_not_take_the_node_for_a_copy(data, port, monkeypatch):
    monkeypatch.setattr(last_address, "is_loopback", lambda _: False)  # as on a network
    for host in ("127.0.0.2", "127.0.0.3"):
        move = ["member", "move", "node1", f"{host}:{port}", "--data", str(data)]
        assert launcher.main(move) == 0


def test_the_node_starts_again_if_it_cannot_listen_after_a_move(data, port, monkeypatch):
    address = f"127.0.0.2:{port}"
    run(data, "kvorum", "member", "move", "node1", address)
    monkeypatch.setattr(startup, "RELEASE_S", 0)
    monkeypatch.setattr(directory, "has_free_ports", lambda *_: False)

    with pytest.raises(kvorum.OpenError, match="is in use"):
        kvorum.open(data, address=address)

    assert startup.load(data).reports()["node1"].responds
