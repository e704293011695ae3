"""raftstore/delayed_sends.py: a majority gets appends at once, other followers later."""

import pytest

from kvorum.messages.peer import AppendEntries, Heartbeat, Membership, ReadIndexReply
from kvorum.raft.core import propose
from kvorum.raft.state.record import RaftConfig, ReadRound
from kvorum.raftstore.delayed_sends import DelayedSends
from tests.network import PAPER, Server, commands

FIVE = (1, 2, 3, 4, 5)


def leader(voters=(1, 2, 3), learners=(), config=PAPER):
    """A leader whose followers hold its whole log."""
    found = Server(1, voters=voters, learners=learners, config=config).lead()
    return found.acked_by(*(server for server in (*voters, *learners) if server != 1))


def append(target, index):
    """An append of one entry after index."""
    return AppendEntries(0, 1, target, 1, index, 1, 0, commands(1))


def heartbeat(target, *, commit=0, read_round=0):
    """A heartbeat of the leader."""
    return Heartbeat(0, 1, target, 1, commit, read_round)


def appends(servers, index):
    """One append to each server."""
    return [append(server, index) for server in servers]


def after_ticks(raft, ticks=1):
    """Let so many ticks pass, without a heartbeat."""
    raft.clock += ticks
    raft.heartbeat_elapsed += ticks
    return raft


def after_heartbeat(raft):
    """Let time pass until the next heartbeat."""
    after_ticks(raft, 5)
    raft.heartbeat_elapsed = 0
    return raft


@pytest.fixture
def group():
    """A leader of three with its delayed sends; server 2 is prompt, server 3 is delayed."""
    raft, sends = leader().raft, DelayedSends()
    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == []
    return raft, sends


def test_a_majority_gets_appends_at_once_and_the_others_with_the_next_heartbeat(group):
    """Decision 0009: they get all of them in one turn, in order."""
    raft, sends = group

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(2, 1)]
    assert sends.release(raft, appends((2, 3), 2), has_ticked=False) == [append(2, 2)]
    for _ in range(3):
        assert sends.release(after_ticks(raft), [], has_ticked=True) == []
    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [append(3, 1), append(3, 2)]


def test_a_heartbeat_among_several_ticks_is_noticed(group):
    """After a pause a process hands in all ticks that have passed, and only then sends."""
    raft, sends = group
    sends.release(raft, [append(3, 1)], has_ticked=False)

    assert sends.release(after_ticks(after_heartbeat(raft), 3), [], has_ticked=True) == [
        append(3, 1)
    ]


def test_a_leader_that_wakes_late_misses_no_heartbeat(group):
    """It slept through five ticks, and the heartbeat was at the fourth."""
    raft, sends = group
    sends.release(after_heartbeat(raft), [append(3, 1)], has_ticked=True)
    sends.release(raft, [append(3, 2)], has_ticked=False)

    assert sends.release(after_ticks(after_heartbeat(raft)), [], has_ticked=True) == [append(3, 2)]


def test_delayed_appends_leave_when_a_write_waits_for_a_tick(group):
    """A prompt follower that hangs costs a tick or two, not the time until the next heartbeat."""
    raft, sends = group
    propose(raft, (b"x",))
    assert sends.release(after_ticks(raft), [append(3, 1)], has_ticked=True) == []

    assert sends.release(after_ticks(raft), [], has_ticked=True) == [append(3, 1)]


def test_delayed_appends_stay_while_writes_commit(group):
    """Another write waits at each tick: that is load, and no follower hangs."""
    raft, sends = group
    for _ in range(3):
        propose(raft, (b"x",))
        assert sends.release(after_ticks(raft), [append(3, 1)], has_ticked=True) == []
        raft.commit_index += 1


def test_a_delayed_read_round_leaves_when_a_read_waits_for_a_tick(group):
    """R1: any majority can confirm it."""
    raft, sends = group
    raft.read_rounds.append(ReadRound(4, 0, ()))
    assert sends.release(after_ticks(raft), [heartbeat(3, read_round=4)], has_ticked=True) == []

    assert sends.release(after_ticks(raft), [], has_ticked=True) == [heartbeat(3, read_round=4)]


def test_a_read_asks_a_majority_and_the_last_round_replaces_earlier_ones(group):
    """A reply to a later round also confirms the earlier ones (raft/reads.py)."""
    raft, sends = group

    for number in (4, 5):
        rounds = [heartbeat(peer, read_round=number) for peer in (2, 3)]
        assert sends.release(raft, rounds, has_ticked=False) == [heartbeat(2, read_round=number)]
    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [heartbeat(3, read_round=5)]


def test_a_commit_index_leaves_with_an_urgent_message(group):
    """R4: a read at the follower must see the commit, and would wait for the next heartbeat."""
    raft, sends = group
    assert sends.release(raft, [heartbeat(2, commit=1)], has_ticked=False) == []
    answer = ReadIndexReply(0, 1, 2, 1, 9, 1)

    assert sends.release(raft, [answer], has_ticked=False) == [heartbeat(2, commit=1), answer]


def test_a_later_commit_index_does_not_replace_a_read_round(group):
    """Else the read would wait for the next heartbeat."""
    raft, sends = group
    sends.release(raft, [heartbeat(3, read_round=4)], has_ticked=False)

    sends.release(raft, [heartbeat(3, commit=1)], has_ticked=False)

    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [
        heartbeat(3, commit=1, read_round=4)
    ]


def test_a_read_round_of_an_earlier_term_is_dropped(group):
    """R1: its reply would count for a round of this term."""
    raft, sends = group
    sends.release(raft, [heartbeat(3, read_round=4)], has_ticked=False)
    message = heartbeat(3, commit=1)._replace(term=2)

    sends.release(raft, [message], has_ticked=False)

    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [message]


def test_an_append_does_not_replace_a_read_round(group):
    """It has the commit index, but asks for no reply to the round."""
    raft, sends = group
    sends.release(raft, [heartbeat(3, read_round=4)], has_ticked=False)

    sends.release(raft, [append(3, 1)], has_ticked=False)

    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [
        append(3, 1),
        heartbeat(3, read_round=4),
    ]


def test_a_commit_index_after_a_delayed_append_is_not_lost(group):
    """The append was created before the commit."""
    raft, sends = group
    sends.release(raft, [append(3, 1)], has_ticked=False)

    sends.release(raft, [heartbeat(3, commit=1)], has_ticked=False)

    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [
        append(3, 1),
        heartbeat(3, commit=1),
    ]


def test_an_urgent_message_takes_delayed_ones_along(group):
    """A follower that reads gets the entries that it needs, and waits one tick for the commit."""
    raft, sends = group
    sends.release(raft, [append(3, 1)], has_ticked=False)
    answer = ReadIndexReply(0, 1, 3, 1, 7, 2)

    assert sends.release(raft, [answer], has_ticked=False) == [append(3, 1), answer]


def test_a_follower_that_acknowledged_more_becomes_prompt_at_a_tick(group):
    """A prompt follower that hangs costs a tick or two, once."""
    raft, sends = group
    raft.progress[3].match_index += 1

    sends.release(raft, [], has_ticked=True)

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(3, 1)]


@pytest.mark.parametrize(("us", "first"), [(1, {2, 3}), (3, {2, 4})])
def test_of_five_servers_the_two_neighbours_are_prompt(us, first):
    """They make a majority with the leader; on one machine they use other cores (decision 0010)."""
    raft, sends = leader(FIVE).raft, DelayedSends()
    raft.server_id, raft.progress = us, dict.fromkeys(FIVE, raft.progress[2])
    sends.release(raft, [], has_ticked=True)

    sent = sends.release(raft, appends(set(FIVE) - {us}, 1), has_ticked=False)

    assert {message.target for message in sent} == first


def test_the_prompt_follower_stays_if_another_is_equal(group):
    """Each change costs one more turn."""
    raft, sends = group
    raft.progress[3].match_index += 1
    sends.release(raft, [], has_ticked=True)
    raft.progress[2].match_index += 1

    sends.release(raft, [], has_ticked=True)

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(3, 1)]


def test_at_a_heartbeat_a_neighbour_that_answers_is_prompt_again(group):
    """On one machine it uses another core. It always holds less, since its appends are delayed."""
    raft, sends = group
    raft.progress[3].match_index += 1
    sends.release(after_ticks(raft), [], has_ticked=True)
    propose(raft, (b"x",))
    sends.release(after_heartbeat(raft), [], has_ticked=True)
    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(2, 1)]

    raft.progress[3].match_index += 1
    sends.release(after_ticks(raft), [], has_ticked=True)
    assert sends.release(raft, appends((2, 3), 2), has_ticked=False) == [append(3, 2)]


def test_at_a_heartbeat_a_neighbour_that_has_not_answered_is_not(group):
    """It may hang, and each write would wait a tick or two for the others."""
    raft, sends = group
    propose(raft, (b"x",))
    sends.release(after_heartbeat(raft), [], has_ticked=True)
    raft.progress[3].match_index = raft.log.last_index

    sends.release(after_heartbeat(raft), [], has_ticked=True)

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(3, 1)]


@pytest.mark.parametrize("lost", [2, 3])
def test_no_append_is_delayed_while_a_follower_is_probed(group, lost):
    """A prompt follower may be gone, and a delayed one should catch up quickly."""
    raft, sends = group
    raft.progress[lost].become_probe()

    sent = sends.release(raft, appends((2, 3), 1), has_ticked=False)

    assert {message.target for message in sent} == {2, 3}
    sends.release(raft, [], has_ticked=True)
    sent = sends.release(raft, appends((2, 3), 2), has_ticked=False)
    assert {message.target for message in sent} == {2, 3}


def test_a_follower_that_was_probed_is_delayed_again(group):
    """The follower that took its place stays prompt."""
    raft, sends = group
    raft.progress[2].become_probe()
    sends.release(raft, [], has_ticked=True)
    raft.progress[2].become_replicate()
    sends.release(raft, [], has_ticked=True)

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(3, 1)]


def test_no_append_is_delayed_during_a_transfer(group):
    """The transferee must hold the whole log, and voters should learn of it soon."""
    raft, sends = group
    raft.transferee = 3

    sent = sends.release(raft, appends((2, 3), 1), has_ticked=False)

    assert {message.target for message in sent} == {2, 3}


def test_no_append_is_delayed_during_a_membership_change():
    """Two majorities are needed (thesis §4.3)."""
    raft, sends = leader().raft, DelayedSends()
    raft.memberships[-1] = (0, Membership((1, 2, 3), (1, 2)))
    sends.release(raft, [], has_ticked=True)

    sent = sends.release(raft, appends((2, 3), 1), has_ticked=False)

    assert {message.target for message in sent} == {2, 3}


def test_appends_to_learners_are_delayed():
    """No commit needs them."""
    raft, sends = leader((1, 2), learners=(3,)).raft, DelayedSends()
    sends.release(raft, [], has_ticked=True)

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(2, 1)]


def test_delayed_messages_leave_when_leadership_is_lost(group):
    """To their targets they are late messages of an old term."""
    raft, sends = group
    sends.release(raft, [append(3, 1)], has_ticked=False)
    raft.role = Server(2).raft.role
    message = ReadIndexReply(0, 1, 2, 1, 7, 2)

    assert sends.release(raft, [message], has_ticked=False) == [append(3, 1), message]


def test_messages_to_a_removed_server_leave_at_once(group):
    """The leader no longer tracks its progress."""
    raft, sends = group
    del raft.progress[3]

    assert sends.release(raft, [append(3, 1)], has_ticked=False) == [append(3, 1)]


def test_majority_first_can_be_switched_off():
    """With machines of their own, the quicker of two followers hides the other's pauses."""
    raft, sends = leader(config=RaftConfig(majority_first=False)).raft, DelayedSends()
    sends.release(raft, [], has_ticked=True)

    sent = sends.release(raft, appends((2, 3), 1), has_ticked=False)

    assert {message.target for message in sent} == {2, 3}
