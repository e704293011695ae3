"""`status` and `up` say why nodes do not take part."""

from tests.cli.kvorum.sandbox import until
from tests.cli.kvorum.test_verbs import status

REASON = "a new cluster begins when all its nodes have met: node3 does not answer yet"


def let_wait(sandbox, *names: str):
    """Make these nodes wait for the third one."""
    for name in names:
        sandbox.set_behaviour(name, f"wait {REASON}")


def test_status_says_why_nodes_do_not_take_part(sandbox, capsys):
    """The table has each reason once, JSON has it for each node."""
    assert sandbox.up(nodes=3) == 0
    let_wait(sandbox, "node2", "node3")
    nodes = status(sandbox, capsys)["nodes"]
    assert [(node["role"], node["reason"]) for node in nodes] == [
        ("leader", None),
        ("waiting", REASON),
        ("waiting", REASON),
    ]
    sandbox.run("status")
    assert capsys.readouterr().out.count(REASON) == 1
    until(lambda: REASON in sandbox.log(), "the log of the launcher has it")
    assert sandbox.log().count(REASON) == 1


def test_status_says_why_a_node_does_not_run(sandbox, capsys):
    """S6: a node whose state is wrong cannot answer any more; its supervisor knows the reason."""
    sandbox.set_behaviour("node3", "refuse its state is wrong")
    assert sandbox.up(nodes=3) == 0
    nodes = status(sandbox, capsys)["nodes"]
    assert [node["reason"] for node in nodes] == [None, None, "its state is wrong"]
    sandbox.run("status")
    assert "node3 does not run: its state is wrong\n" in capsys.readouterr().out


def test_up_says_why_a_new_cluster_did_not_begin(sandbox, capsys):
    """Its error has the reason of the nodes."""
    let_wait(sandbox, "node1", "node2")
    sandbox.set_behaviour("node3", "deaf")
    assert sandbox.up("--timeout", "2", nodes=3) == 1
    assert f"no write was taken in time: {REASON}\n" in capsys.readouterr().err


def test_up_does_not_wait_for_a_cluster_that_cannot_begin(sandbox, capsys):
    """A new cluster needs all nodes, and one refuses; an existing cluster needs a majority."""
    let_wait(sandbox, "node1", "node2")
    sandbox.set_behaviour("node3", "refuse port 1 is taken")
    assert sandbox.up(nodes=3) == 2
    assert "node3 refused to start: port 1 is taken\n" in capsys.readouterr().err

    sandbox.set_behaviour("node1", "")
    sandbox.set_behaviour("node2", "")
    assert sandbox.up(nodes=3) == 0
