"""When a node's process is restarted. The tests control the clock."""

import sys

import pytest

from kvorum.cluster.launch.child import Child, RestartPolicy
from kvorum.messages.supervisor import ChildState
from tests.support.waiting import until

POLICY = RestartPolicy(stop_s=5.0, delay_s_min=0.2, delay_s_max=1.0, healthy_s=10.0)


@pytest.fixture
def child(tmp_path):
    """A factory for children that run one line of Python and are killed after the test."""
    children: list[Child] = []

    def make(line: str) -> Child:
        command = [sys.executable, "-S", "-c", line]
        children.append(Child("node1", command, tmp_path / "node1.log", POLICY))
        return children[-1]

    yield make
    for created in children:
        created.kill()
        created.stop(0.0)
        if created.pid:
            wait_for_exit(created, 0.0)


def wait_for_exit(child: Child, now: float) -> str:
    """Wait for the process to exit, and return the resulting event."""
    return until(lambda: child.turn(now), what="the process exits")


def test_restart_delay_doubles_up_to_the_maximum(child):
    node, now = child("raise SystemExit(3)"), 0.0
    node.start(now)
    for delay in ("0.2", "0.4", "0.8", "1", "1"):
        event = wait_for_exit(node, now)
        assert event == f"node1 exited with code 3; restarting in {delay} s"
        assert node.turn(now + float(delay) - 0.01) == ""
        now += float(delay)
        assert node.turn(now).startswith("node1 restarted (pid ")


def test_exit_by_sigterm_counts_as_a_clean_stop(child):
    """The signal kills Python if the node has not installed its handler yet."""
    node = child("import signal; signal.pause()")
    node.start(0.0)
    node.stop(0.0)
    assert (wait_for_exit(node, 0.0), node.state) == ("node1 stopped", ChildState.STOPPED)


def test_restart_delay_is_reset_after_a_healthy_run(child):
    node = child("raise SystemExit(3)")
    node.start(0.0)
    assert "in 0.2 s" in wait_for_exit(node, 0.0)
    node.turn(0.2)
    assert "in 0.4 s" in wait_for_exit(node, 1.0)
    node.turn(1.4)
    assert "in 0.2 s" in wait_for_exit(node, 11.4)


def test_node_that_refuses_to_start_is_not_restarted(child):
    node = child(
        "print('one'); print('12:00:00 error reason=port 5 is taken'); raise SystemExit(2)"
    )
    node.start(0.0)
    assert wait_for_exit(node, 0.0) == "node1 refused to start: port 5 is taken"
    assert node.turn(1000.0) == ""
    assert node.state is ChildState.REFUSED


def test_reason_is_also_read_from_a_json_log(child):
    node = child("""print('{"event": "refused", "reason": "no disk"}'); raise SystemExit(2)""")
    node.start(0.0)
    assert wait_for_exit(node, 0.0) == "node1 refused to start: no disk"


def test_node_that_does_not_stop_is_killed_after_the_timeout(child):
    node = child(
        "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN);"
        " print('silent', flush=True); signal.pause()"
    )
    node.start(0.0)
    until(lambda: "silent" in node._log.read_text(), what="it ignores SIGTERM")
    node.stop(0.0)
    assert node.turn(4.9) == ""
    assert node.turn(5.0) == "node1 did not stop within 5 s; killing it"
    assert wait_for_exit(node, 5.1) == "node1 was killed by SIGKILL"
    assert node.state is ChildState.STOPPED


def test_start_during_a_stop_restarts_the_node(child):
    node = child("import signal; signal.pause()")
    node.start(0.0)
    node.stop(0.0)
    node.start(0.1)
    assert wait_for_exit(node, 0.2).startswith("node1 restarted")
    node.stop(0.3)
    wait_for_exit(node, 0.4)
    assert node.state is ChildState.STOPPED


def test_crashed_node_stays_down_until_started(child):
    node = child("import signal; signal.pause()")
    node.start(0.0)
    node.crash()
    assert (wait_for_exit(node, 0.0), node.state) == ("node1 was killed", ChildState.KILLED)
    assert node.turn(1000.0) == ""
    assert node.start(1000.0).startswith("node1 restarted")


def test_partition_survives_a_pause_but_not_a_restart(child):
    node = child("import sys; [print(order, end='', flush=True) for order in sys.stdin]")
    node.start(0.0)
    node.partition()
    assert not node.allows("partition")
    node.pause()
    node.resume()
    assert node.state is ChildState.PARTITIONED
    node.heal()
    until(
        lambda: node._log.read_text() == "partition\nheal\n", what="it has received both commands"
    )
    node.partition()
    node.kill()
    wait_for_exit(node, 0.0)
    node.turn(1.0)
    assert node.allows("partition")


def test_failed_spawn_is_retried(tmp_path):
    """The process table may be full temporarily."""
    node = Child("node1", ["/no/such/program"], tmp_path / "node1.log", POLICY)
    assert "could not be started: " in node.start(0.0)
    assert node.state is ChildState.WAITING
    assert "restarting in 0.4 s" in node.turn(0.2)
