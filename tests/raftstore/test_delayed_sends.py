"""A quorum gets the leader's messages at once, and the other followers get them later."""

import pytest

from kvorum.messages.peer import AppendEntries, Heartbeat, Membership, ReadIndexReply
from kvorum.raft.core import propose
from kvorum.raft.state.record import RaftConfig, ReadRound
from kvorum.raftstore.delayed_sends import DelayedSends
from tests.support.network import PAPER, Server, commands

FIVE = (1, 2, 3, 4, 5)


def leader(voters=(1, 2, 3), learners=(), config=PAPER):
    """Return a leader whose followers have its whole log."""
    elected = Server(1, voters=voters, learners=learners, config=config).lead()
    return elected.acked_by(*(server for server in (*voters, *learners) if server != 1))


def append(target, index):
    """Build an append of one entry after `index`."""
    return AppendEntries(0, 1, target, 1, index, 1, 0, commands(1))


def heartbeat(target, *, commit=0, read_round=0):
    """Build a heartbeat from the leader."""
    return Heartbeat(0, 1, target, 1, commit, read_round)


def appends(servers, index):
    """Build one append for each server."""
    return [append(server, index) for server in servers]


def after_ticks(raft, ticks=1):
    """Advance the clock without reaching a heartbeat."""
    raft.clock += ticks
    raft.heartbeat_elapsed += ticks
    return raft


def after_heartbeat(raft):
    """Advance the clock to the next heartbeat."""
    after_ticks(raft, 5)
    raft.heartbeat_elapsed = 0
    return raft


@pytest.fixture
def group():
    """Return a leader and its `DelayedSends`, which delays messages to server 3 but not to 2."""
    raft, sends = leader().raft, DelayedSends()
    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == []
    return raft, sends


def test_a_quorum_gets_appends_at_once_and_the_rest_with_the_next_heartbeat(group):
    raft, sends = group

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(2, 1)]
    assert sends.release(raft, appends((2, 3), 2), has_ticked=False) == [append(2, 2)]
    for _ in range(3):
        assert sends.release(after_ticks(raft), [], has_ticked=True) == []
    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [append(3, 1), append(3, 2)]


def test_nothing_is_delayed_while_too_few_followers_replicate():
    elected = Server(1, voters=FIVE, config=PAPER).lead().acked_by(2)
    raft, sends = elected.raft, DelayedSends()
    sends.release(after_heartbeat(raft), [], has_ticked=True)

    sent = sends.release(raft, appends((2, 3, 4, 5), 1), has_ticked=False)

    assert sorted(sent) == appends((2, 3, 4, 5), 1)


def test_a_heartbeat_among_several_ticks_is_noticed(group):
    raft, sends = group
    sends.release(raft, [append(3, 1)], has_ticked=False)

    assert sends.release(after_ticks(after_heartbeat(raft), 3), [], has_ticked=True) == [
        append(3, 1)
    ]


def test_a_leader_that_wakes_late_misses_no_heartbeat(group):
    raft, sends = group
    sends.release(after_heartbeat(raft), [append(3, 1)], has_ticked=True)
    sends.release(raft, [append(3, 2)], has_ticked=False)

    assert sends.release(after_ticks(after_heartbeat(raft)), [], has_ticked=True) == [append(3, 2)]


def test_delayed_appends_are_sent_when_a_write_waits_a_whole_tick(group):
    """If the follower that is served first gets stuck, a write waits only two ticks."""
    raft, sends = group
    propose(raft, (b"x",))
    assert sends.release(after_ticks(raft), [append(3, 1)], has_ticked=True) == []

    assert sends.release(after_ticks(raft), [], has_ticked=True) == [append(3, 1)]


def test_appends_stay_delayed_while_writes_commit(group):
    raft, sends = group
    for _ in range(3):
        propose(raft, (b"x",))
        assert sends.release(after_ticks(raft), [append(3, 1)], has_ticked=True) == []
        raft.commit_index += 1


def test_a_delayed_read_round_is_sent_when_a_read_waits_a_whole_tick(group):
    raft, sends = group
    raft.read_rounds.append(ReadRound(4, 0, ()))
    assert sends.release(after_ticks(raft), [heartbeat(3, read_round=4)], has_ticked=True) == []

    assert sends.release(after_ticks(raft), [], has_ticked=True) == [heartbeat(3, read_round=4)]


def test_a_later_read_round_supersedes_a_delayed_one(group):
    """A response to a later round also confirms the earlier ones."""
    raft, sends = group

    for number in (4, 5):
        rounds = [heartbeat(peer, read_round=number) for peer in (2, 3)]
        assert sends.release(raft, rounds, has_ticked=False) == [heartbeat(2, read_round=number)]
    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [heartbeat(3, read_round=5)]


def test_a_commit_index_is_sent_with_an_urgent_message(group):
    """Otherwise a follower read would wait for the next heartbeat."""
    raft, sends = group
    assert sends.release(raft, [heartbeat(2, commit=1)], has_ticked=False) == []
    response = ReadIndexReply(0, 1, 2, 1, 9, 1)

    assert sends.release(raft, [response], has_ticked=False) == [heartbeat(2, commit=1), response]


def test_a_later_commit_index_does_not_replace_a_read_round(group):
    raft, sends = group
    sends.release(raft, [heartbeat(3, read_round=4)], has_ticked=False)

    sends.release(raft, [heartbeat(3, commit=1)], has_ticked=False)

    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [
        heartbeat(3, commit=1, read_round=4)
    ]


def test_a_read_round_of_an_earlier_term_is_dropped(group):
    """Its response would count toward a round of the current term."""
    raft, sends = group
    sends.release(raft, [heartbeat(3, read_round=4)], has_ticked=False)
    message = heartbeat(3, commit=1)._replace(term=2)

    sends.release(raft, [message], has_ticked=False)

    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [message]


def test_an_append_does_not_replace_a_read_round(group):
    raft, sends = group
    sends.release(raft, [heartbeat(3, read_round=4)], has_ticked=False)

    sends.release(raft, [append(3, 1)], has_ticked=False)

    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [
        append(3, 1),
        heartbeat(3, read_round=4),
    ]


def test_a_commit_index_after_a_delayed_append_is_not_lost(group):
    raft, sends = group
    sends.release(raft, [append(3, 1)], has_ticked=False)

    sends.release(raft, [heartbeat(3, commit=1)], has_ticked=False)

    assert sends.release(after_heartbeat(raft), [], has_ticked=True) == [
        append(3, 1),
        heartbeat(3, commit=1),
    ]


def test_an_urgent_message_flushes_delayed_ones(group):
    raft, sends = group
    sends.release(raft, [append(3, 1)], has_ticked=False)
    response = ReadIndexReply(0, 1, 3, 1, 7, 2)

    assert sends.release(raft, [response], has_ticked=False) == [append(3, 1), response]


def test_a_follower_that_is_ahead_becomes_prompt_on_a_tick(group):
    raft, sends = group
    raft.progress[3].match_index += 1

    sends.release(raft, [], has_ticked=True)

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(3, 1)]


@pytest.mark.parametrize(("leader_id", "prompt"), [(1, {2, 3}), (3, {1, 2})])
def test_just_enough_followers_for_a_quorum_are_prompt(leader_id, prompt):
    raft, sends = leader(FIVE).raft, DelayedSends()
    raft.server_id, raft.progress = leader_id, dict.fromkeys(FIVE, raft.progress[2])
    sends.release(raft, [], has_ticked=True)

    sent = sends.release(raft, appends(set(FIVE) - {leader_id}, 1), has_ticked=False)

    assert {message.target for message in sent} == prompt


def test_the_prompt_follower_is_kept_on_a_tie(group):
    raft, sends = group
    raft.progress[3].match_index += 1
    sends.release(raft, [], has_ticked=True)
    raft.progress[2].match_index += 1

    sends.release(raft, [], has_ticked=True)

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(3, 1)]


@pytest.mark.parametrize("lost", [2, 3])
def test_no_append_is_delayed_while_a_follower_is_probed(group, lost):
    raft, sends = group
    raft.progress[lost].become_probe()

    sent = sends.release(raft, appends((2, 3), 1), has_ticked=False)

    assert {message.target for message in sent} == {2, 3}
    sends.release(raft, [], has_ticked=True)
    sent = sends.release(raft, appends((2, 3), 2), has_ticked=False)
    assert {message.target for message in sent} == {2, 3}


def test_a_follower_is_delayed_again_after_its_probe(group):
    raft, sends = group
    raft.progress[2].become_probe()
    sends.release(raft, [], has_ticked=True)
    raft.progress[2].become_replicate()
    sends.release(raft, [], has_ticked=True)

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(3, 1)]


def test_no_append_is_delayed_during_a_transfer(group):
    raft, sends = group
    raft.transferee = 3

    sent = sends.release(raft, appends((2, 3), 1), has_ticked=False)

    assert {message.target for message in sent} == {2, 3}


def test_no_append_is_delayed_during_a_membership_change():
    """A joint configuration needs two quorums (thesis §4.3)."""
    raft, sends = leader().raft, DelayedSends()
    raft.memberships[-1] = (0, Membership((1, 2, 3), (1, 2)))
    sends.release(raft, [], has_ticked=True)

    sent = sends.release(raft, appends((2, 3), 1), has_ticked=False)

    assert {message.target for message in sent} == {2, 3}


def test_appends_to_learners_are_delayed():
    raft, sends = leader((1, 2), learners=(3,)).raft, DelayedSends()
    sends.release(raft, [], has_ticked=True)

    assert sends.release(raft, appends((2, 3), 1), has_ticked=False) == [append(2, 1)]


def test_delayed_messages_are_sent_when_leadership_is_lost(group):
    raft, sends = group
    sends.release(raft, [append(3, 1)], has_ticked=False)
    raft.role = Server(2).raft.role
    message = ReadIndexReply(0, 1, 2, 1, 7, 2)

    assert sends.release(raft, [message], has_ticked=False) == [append(3, 1), message]


def test_messages_to_a_removed_server_are_sent_at_once(group):
    raft, sends = group
    del raft.progress[3]

    assert sends.release(raft, [append(3, 1)], has_ticked=False) == [append(3, 1)]


def test_majority_first_can_be_disabled():
    raft, sends = leader(config=RaftConfig(majority_first=False)).raft, DelayedSends()
    sends.release(raft, [], has_ticked=True)

    sent = sends.release(raft, appends((2, 3), 1), has_ticked=False)

    assert {message.target for message in sent} == {2, 3}
