"""`status` and `up` explain why nodes are not participating."""

import pytest

from tests.cli.kvorum.sandbox import status
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

REASON = "bootstrap is waiting for node3"


def make_wait(sandbox, *names: str):
    for name in names:
        sandbox.set_behaviour(name, f"wait {REASON}")


def test_status_shows_each_waiting_reason_once(sandbox, capsys):
    assert sandbox.up(nodes=3) == 0
    make_wait(sandbox, "node2", "node3")
    nodes = status(sandbox, capsys)["nodes"]
    assert [(node["role"], node["reason"]) for node in nodes] == [
        ("leader", None),
        ("waiting", REASON),
        ("waiting", REASON),
    ]
    sandbox.run("status")
    assert capsys.readouterr().out.count(REASON) == 1
    until(lambda: REASON in sandbox.log(), what="the supervisor logs it")
    assert sandbox.log().count(REASON) == 1


@pytest.mark.usefixtures("up_waits_for_all_nodes")
def test_status_shows_why_a_node_refused_to_start(sandbox, capsys):
    """The node cannot respond, so the reason comes from its supervisor."""
    sandbox.set_behaviour("node3", "refuse its state is wrong")
    assert sandbox.up(nodes=3) == 0
    nodes = status(sandbox, capsys)["nodes"]
    assert [node["reason"] for node in nodes] == [None, None, "its state is wrong"]
    sandbox.run("status")
    assert "node3 refused to start: its state is wrong\n" in capsys.readouterr().out


def test_up_explains_why_bootstrap_timed_out(sandbox, capsys):
    """The nodes must start and report within the timeout, also on a busy machine."""
    make_wait(sandbox, "node1", "node2")
    sandbox.set_behaviour("node3", "silent")
    assert sandbox.up("--timeout", "15", nodes=3) == 1
    assert f"timed out waiting for a leader: {REASON}\n" in capsys.readouterr().err


def test_up_fails_fast_if_bootstrap_is_impossible(sandbox, capsys):
    """Bootstrap needs every node, whereas an existing cluster needs only a quorum."""
    make_wait(sandbox, "node1", "node2")
    sandbox.set_behaviour("node3", "refuse port 1 is taken")
    assert sandbox.up(nodes=3) == 2
    assert "node3 refused to start: port 1 is taken\n" in capsys.readouterr().err

    sandbox.set_behaviour("node1", "")
    sandbox.set_behaviour("node2", "")
    assert sandbox.up(nodes=3) == 0
