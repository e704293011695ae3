"""What the KVServer logs about its load and about the states that refuse writes."""

import threading
from queue import SimpleQueue
from unittest.mock import Mock

from kvorum.actors.kvserver.condition_log import LEADERLESS_MS, ConditionLog
from kvorum.actors.kvserver.health_log import HealthLog
from kvorum.messages.client import Workload, WorkSample
from kvorum.messages.local import RoleChanged
from kvorum.messages.peer import NOBODY, SYSTEM_REGION
from kvorum.messages.workload import NO_CULPRIT, SIGNIFICANT_STEPS_PER_S
from tests.kv.conftest import LEADER, Node
from tests.support.waiting import DEADLINE_S


def test_a_bystander_is_not_named_and_does_not_hide_a_culprit():
    log, server = Mock(), Mock()
    server.timers.now_ms = 0
    server.work.busy_percent.return_value = 90
    health = HealthLog(log, server, Mock(), Mock())

    for program, steps in (b"bystander", 35), (b"culprit", SIGNIFICANT_STEPS_PER_S):
        sample = WorkSample(program, 0, "", None, "get", b"", b"k", steps, calls=1, size=4)
        server.work.report.return_value = Workload(0, 1_000, 90, (sample,))
        for _ in range(3):
            server.timers.now_ms += 1_000
            health.log_saturation()

    first, second = (call.kwargs for call in log.event.call_args_list)
    assert first == {"busy_percent": 90, "advice": NO_CULPRIT}
    assert second["client"] == "culprit"


def test_an_ordinary_election_is_not_logged_as_a_lost_leader():
    events = SimpleQueue[str]()
    log = Mock(event=lambda name, *_, **__: events.put(name))
    node = Node()
    conditions = ConditionLog(log, node.server, is_disk_hung=lambda: False)

    def elect(duration_ms):
        node.server.on_raft(RoleChanged(SYSTEM_REGION, "candidate", NOBODY, 3))
        conditions.check_node()
        node.now_ms += duration_ms
        node.turn()
        conditions.check_node()
        node.server.on_raft(LEADER)
        conditions.check_node()

    for duration_ms in LEADERLESS_MS - 1, LEADERLESS_MS - 1, LEADERLESS_MS:
        elect(duration_ms)

    conditions._relay.join(DEADLINE_S)
    assert [events.get() for _ in range(events.qsize())] == ["no_leader", "has_leader"]


def test_a_log_on_the_hung_disk_does_not_block_the_server():
    is_writing, may_finish = threading.Event(), threading.Event()
    has_finished = threading.Event()

    def write(*_: object, **__: object) -> None:
        is_writing.set()
        may_finish.wait(DEADLINE_S)
        has_finished.set()

    ConditionLog(Mock(event=write), Node().server, is_disk_hung=lambda: True).check_node()

    assert is_writing.wait(DEADLINE_S)
    assert not has_finished.is_set()
    may_finish.set()
