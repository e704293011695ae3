"""A bug in the Raft thread's counters or traces is counted, and Raft goes on."""

import inspect
from unittest.mock import Mock, patch

import pytest

from kvorum.messages.client import RaftView, RaftViewRequest
from kvorum.messages.local import Committed, LogStatus, LogStatusRequest, LogWritten, Propose
from kvorum.messages.peer import SYSTEM_REGION, InstallSnapshot, Membership
from kvorum.raftstore.stalls import StallDetector
from kvorum.raftstore.trace import MemberTimes, MessageTrace, RaftCounters
from kvorum.sim.wiring import empty_log, start_store

SERVERS = 1, 2
METHODS = [
    pytest.param(owner, name, id=f"{owner.__name__}.{name}")
    for owner in (RaftCounters, MessageTrace, MemberTimes, StallDetector)
    for name, _ in inspect.getmembers(owner, inspect.isfunction)
    if not name.startswith("_")
]


def new_store(server, report_bug=None):
    return start_store(server, empty_log(SERVERS), report_bug=report_bug)


def run(stores, ticks):
    """Let the stores elect a leader, and return what they send to their KVServers."""
    to_server = []
    for _ in range(ticks):
        for store in stores.values():
            store.tick()
            store.on_local([RaftViewRequest(1, 0, 1), Propose(SYSTEM_REGION, 1, b"x")])
            turn = store.turn()
            store.reporter.on_turn_end(1)
            store.on_local([LogWritten(write.region, write.number) for write in turn.to_writer])
            for message in turn.to_peers:
                stores[message.target].on_remote([message])
            to_server += turn.to_server
    return to_server


@pytest.mark.parametrize(("owner", "name"), METHODS)
def test_entries_commit_and_requests_are_answered_despite_a_bug(owner, name):
    report_bug = Mock()
    stores = {server: new_store(server, report_bug) for server in SERVERS}
    follower = stores[2]

    with patch.object(owner, name, side_effect=ZeroDivisionError):
        to_server = run(stores, ticks=60)
        chunk = InstallSnapshot(SYSTEM_REGION, 1, 2, 9, 999, 9, Membership(SERVERS), 0, b"x", False)
        follower.on_remote([chunk])
        follower.turn()
        follower.on_local([LogStatusRequest(SYSTEM_REGION)])
        (status,) = (each for each in follower.turn().to_server if type(each) is LogStatus)

    assert {Committed, RaftView} <= set(map(type, to_server))
    assert 0 < status.internal_errors <= follower.reporter.bugs
    assert report_bug.call_count == sum(store.reporter.bugs for store in stores.values())


def test_the_stores_of_tests_and_simulations_contain_nothing():
    with (
        patch.object(RaftCounters, "counters", side_effect=ZeroDivisionError),
        pytest.raises(ZeroDivisionError),
    ):
        new_store(1).on_local([LogStatusRequest(SYSTEM_REGION)])
