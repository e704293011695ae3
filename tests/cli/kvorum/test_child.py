"""cluster/child.py: when a node is started again, and when not; the test sets the clock."""

import sys

import pytest

from kvorum.cluster.child import Child, ChildState, RestartTimes
from tests.cli.kvorum.sandbox import until

TIMES = RestartTimes(stop_s=5.0, delay_s_min=0.2, delay_s_max=1.0, healthy_s=10.0)


@pytest.fixture
def child(tmp_path):
    """Makes a node that runs a line of Python, and ends with the test."""
    children: list[Child] = []

    def make(line: str) -> Child:
        command = [sys.executable, "-S", "-c", line]
        children.append(Child("node1", command, tmp_path / "node1.log", TIMES))
        return children[-1]

    yield make
    for made in children:
        made.kill()
        made.stop(0.0)
        if made.pid:
            end_of(made, 0.0)


def end_of(child: Child, now: float) -> str:
    """Wait until the process ends; returns what turn() says about it."""
    event = ""

    def has_event():
        nonlocal event
        event = child.turn(now)
        return event

    until(has_event, "the end is noticed")
    return event


def test_a_node_that_dies_is_started_again_later_each_time(child):
    """After 0.2 s, then after twice as long each time, up to the bound."""
    node, now = child("raise SystemExit(3)"), 0.0
    node.start(now)
    for delay in ("0.2", "0.4", "0.8", "1", "1"):
        event = end_of(node, now)
        assert event == f"node1 ended with exit code 3; it starts again in {delay} s"
        assert node.turn(now + float(delay) - 0.01) == ""
        now += float(delay)
        assert node.turn(now).startswith("node1 starts again, pid ")


def test_a_node_that_is_ended_by_sigterm_has_stopped(child):
    """The signal ends Python if the node has no handler yet."""
    node = child("import signal; signal.pause()")
    node.start(0.0)
    node.stop(0.0)
    assert (end_of(node, 0.0), node.state) == ("node1 stopped", ChildState.STOPPED)


def test_a_node_that_was_healthy_begins_with_the_shortest_delay(child):
    """A node that crashes once a day must not wait ten seconds."""
    node = child("raise SystemExit(3)")
    node.start(0.0)
    assert "in 0.2 s" in end_of(node, 0.0)
    node.turn(0.2)
    assert "in 0.4 s" in end_of(node, 1.0)
    node.turn(1.4)
    assert "in 0.2 s" in end_of(node, 11.4)


def test_a_node_that_refuses_is_not_started_again(child):
    """It would refuse again; the last line of its log has the reason."""
    node = child(
        "print('one'); print('12:00:00 error reason=port 5 is taken'); raise SystemExit(2)"
    )
    node.start(0.0)
    assert end_of(node, 0.0) == "node1 refused to start: port 5 is taken"
    assert node.turn(1000.0) == ""
    assert node.state is ChildState.REFUSED


def test_a_reason_is_found_in_json_too(child):
    """With log_format: json."""
    node = child("""print('{"event": "refused", "reason": "no disk"}'); raise SystemExit(2)""")
    node.start(0.0)
    assert end_of(node, 0.0) == "node1 refused to start: no disk"


def test_a_node_that_does_not_stop_is_killed_in_time(child):
    """Not earlier, and only once."""
    node = child(
        "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN);"
        " print('deaf', flush=True); signal.pause()"
    )
    node.start(0.0)
    until(lambda: "deaf" in node._log.read_text(), "it ignores SIGTERM")
    node.stop(0.0)
    assert node.turn(4.9) == ""
    assert node.turn(5.0) == "node1 did not stop within 5 s and is killed"
    assert end_of(node, 5.1) == "node1 was killed by SIGKILL"
    assert node.state is ChildState.STOPPED


def test_a_node_that_is_started_while_it_stops_starts_again(child):
    """The last command counts."""
    node = child("import signal; signal.pause()")
    node.start(0.0)
    node.stop(0.0)
    node.start(0.1)
    assert end_of(node, 0.2).startswith("node1 starts again")
    node.stop(0.3)
    end_of(node, 0.4)
    assert node.state is ChildState.STOPPED


def test_a_node_that_has_crashed_on_command_stays_dead(child):
    """Until a command starts it."""
    node = child("import signal; signal.pause()")
    node.start(0.0)
    node.crash()
    assert (end_of(node, 0.0), node.state) == ("node1 was killed", ChildState.KILLED)
    assert node.turn(1000.0) == ""
    assert node.start(1000.0).startswith("node1 starts again")


def test_a_node_is_told_to_cut_itself_off(child):
    """It may be paused meanwhile; one that is started anew is not cut off."""
    node = child("import sys; [print(order, end='', flush=True) for order in sys.stdin]")
    node.start(0.0)
    node.cut()
    assert not node.can("cut")
    node.pause()
    node.resume()
    assert node.state is ChildState.CUT_OFF
    node.heal()
    until(lambda: node._log.read_text() == "cut\nheal\n", "it has heard both orders")
    node.cut()
    node.kill()
    end_of(node, 0.0)
    node.turn(1.0)
    assert node.can("cut")


def test_a_command_that_cannot_run_is_retried(tmp_path):
    """The process table may be full for a moment."""
    node = Child("node1", ["/no/such/program"], tmp_path / "node1.log", TIMES)
    assert "could not be started: " in node.start(0.0)
    assert node.state is ChildState.WAITING
    assert "it starts again in 0.4 s" in node.turn(0.2)
