"""Requests for specific nodes, with a test in the place of the transport."""

from unittest.mock import Mock

import pytest

from kvorum import Unavailable
from kvorum.client.admin.nodes import known_members, list_members
from kvorum.kv.clerk.admin import NodeRequest
from kvorum.messages.client import ListedMember, MemberList


def test_a_patient_clerk_gets_the_members_from_a_node_that_always_answers_late():
    delay_s = 12
    transport = Mock(timeout=60)

    def take(step: object) -> object:
        if not isinstance(step, list):
            return transport
        (request,) = step
        return [Mock(MemberList, members=()) if request.timeout > delay_s else Unavailable("late")]

    steps = known_members()

    def run() -> None:
        step = next(steps)
        for _ in range(100):
            step = steps.send(take(step))

    with pytest.raises(StopIteration):
        run()


def test_members_are_not_taken_from_a_leader_that_has_since_restarted_without_its_data():
    member = ListedMember(1, "voter", "node1", "new:1", "")
    lists = {"wiped:1": MemberList(1, ()), "new:1": MemberList(1, (member,))}
    transport = Mock(timeout=60, is_closed=False)
    leaders = iter(["wiped:1", "new:1", "new:1"])

    def take(step: object) -> object:
        if step is None:
            return transport
        if isinstance(step, NodeRequest):
            return lists[step.endpoint]
        if not isinstance(step, list):  # a read, which finds the leader
            transport.core.session().endpoint = next(leaders)
        return []

    def run() -> None:
        steps = list_members()
        step = next(steps)
        while True:
            step = steps.send(take(step))

    with pytest.raises(StopIteration) as end:
        run()
    assert end.value.value == [member]
