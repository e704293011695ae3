"""Requests for specific nodes, with a test in the place of the transport."""

from unittest.mock import Mock

import pytest

from kvorum import Unavailable
from kvorum.client.admin.nodes import known_members
from kvorum.messages.client import MemberList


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
