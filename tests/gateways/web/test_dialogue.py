"""gateways/web/picture/dialogue.py: the two ends of a message report their halves, in any order."""

import pytest

from kvorum.gateways.web.picture.dialogue import ALONE_US, Dialogue, Message
from kvorum.messages.client import RECEIVED, SENT
from kvorum.messages.codec import TAGS
from kvorum.messages.hello import NODE_IDS
from kvorum.messages.peer import Heartbeat

BEAT = (TAGS[Heartbeat], 0, 5, 90, 0)  # size, term, leader_commit, read_round


@pytest.fixture
def dialogue() -> Dialogue:
    """What nodes 1 and 2 say to each other."""
    return Dialogue()


@pytest.mark.parametrize("order", [1, -1])
def test_both_halves_make_one_message(dialogue, order):
    """Each in the time of its own node; the second life of a node is the same node."""
    halves = [(1, (100, SENT, 2 + 7 * NODE_IDS, *BEAT), 0), (2, (50, RECEIVED, 1, *BEAT), 60)]
    for node, row, offset in halves[::order]:
        assert dialogue.take(0) == []
        dialogue.add(node, row, 0, offset)

    assert dialogue.take(0) == [Message(100, 110, 1, 2, BEAT[0], 0, BEAT[2:])]
    assert dialogue.take(10 * ALONE_US) == []


def test_nothing_arrives_before_it_was_sent(dialogue):
    """The clocks of two machines are never quite equal."""
    dialogue.add(1, (100, SENT, 2, *BEAT), 0, 0)
    dialogue.add(2, (90, RECEIVED, 1, *BEAT), 0, 0)

    assert [message[:2] for message in dialogue.take(0)] == [(100, 100)]


def test_a_half_that_stays_alone_was_lost_or_is_the_last_word_of_a_dead_node(dialogue):
    """Equal heartbeats that come later are messages of their own."""
    dialogue.add(1, (100, SENT, 2, *BEAT), 0, 0)
    dialogue.add(2, (120, RECEIVED, 1, *BEAT, 1), 0, 0)
    dialogue.add(1, (900, SENT, 2, *BEAT), ALONE_US, 0)

    assert dialogue.take(ALONE_US - 1) == []
    assert [message[:2] for message in dialogue.take(ALONE_US)] == [(100, None), (120, 120)]
    dialogue.add(2, (910, RECEIVED, 1, *BEAT), ALONE_US, 0)
    assert [message[:2] for message in dialogue.take(ALONE_US)] == [(900, 910)]
