"""Matching the send and receive records of Raft messages."""

import pytest

from kvorum.gateways.web.model.messages import MATCH_TIMEOUT_US, Message, MessageMatcher
from kvorum.messages.client import RECEIVED, SENT
from kvorum.messages.codec import TAGS
from kvorum.messages.hello import NODE_IDS
from kvorum.messages.peer import Heartbeat

HEARTBEAT = (TAGS[Heartbeat], 0, 5, 90, 0)  # size, term, leader_commit, read_round


@pytest.fixture
def matcher() -> MessageMatcher:
    return MessageMatcher()


@pytest.mark.parametrize("order", [1, -1])
def test_a_send_and_a_receive_form_one_message(matcher, order):
    """The records match despite a clock offset, and a server ID that includes an incarnation."""
    records = [
        (1, (100, SENT, 2 + 7 * NODE_IDS, *HEARTBEAT), 0),
        (2, (50, RECEIVED, 1, *HEARTBEAT), 60),
    ]
    for node, row, offset in records[::order]:
        assert matcher.take(0) == []
        matcher.add(node, row, 0, offset)

    assert matcher.take(0) == [Message(100, 110, 1, 2, HEARTBEAT[0], 0, HEARTBEAT[2:])]
    assert matcher.take(10 * MATCH_TIMEOUT_US) == []


def test_a_message_is_never_received_before_it_was_sent(matcher):
    matcher.add(1, (100, SENT, 2, *HEARTBEAT), 0, 0)
    matcher.add(2, (90, RECEIVED, 1, *HEARTBEAT), 0, 0)

    assert [message[:2] for message in matcher.take(0)] == [(100, 100)]


def test_unmatched_records_time_out(matcher):
    """A record has no match if its message was lost, or if the other node has died."""
    matcher.add(1, (100, SENT, 2, *HEARTBEAT), 0, 0)
    matcher.add(2, (120, RECEIVED, 1, *HEARTBEAT, 1), 0, 0)
    matcher.add(1, (900, SENT, 2, *HEARTBEAT), MATCH_TIMEOUT_US, 0)

    assert matcher.take(MATCH_TIMEOUT_US - 1) == []
    assert [message[:2] for message in matcher.take(MATCH_TIMEOUT_US)] == [(100, None), (120, 120)]
    matcher.add(2, (910, RECEIVED, 1, *HEARTBEAT), MATCH_TIMEOUT_US, 0)
    assert [message[:2] for message in matcher.take(MATCH_TIMEOUT_US)] == [(900, 910)]
