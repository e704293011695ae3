"""What a Peer passes between its Raft core and the node's other actors."""

import pytest

from kvorum.messages.codec import INTEGER_MAX, encode_membership
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import (
    Applied,
    ChunkRead,
    ChunkStaged,
    Committed,
    DesiredMembers,
    DiskSpace,
    InstallState,
    LogStatus,
    LogWritten,
    ProposalRefused,
    Propose,
    Proposed,
    ReadChunk,
    ReadIndexRequest,
    ReadIndexResponse,
    RoleChanged,
    SnapshotUnavailable,
    StageChunk,
    StagingFailed,
    StateInstalled,
    StateSaved,
    TransferLeadership,
)
from kvorum.messages.payload import Payload, decode_payload
from kvorum.messages.peer import (
    COMMAND,
    MEMBERSHIP,
    SYSTEM_REGION,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Membership,
    PreVoteReply,
    RequestVoteReply,
    Snapshot,
    StateHashReply,
    StateHashRequest,
    TimeoutNow,
)
from kvorum.raft.core import Action, Change, propose_membership
from kvorum.raft.state.progress import Progress, ProgressState
from kvorum.raft.state.record import Role
from kvorum.raftstore.peer import REMOVE_TICKS
from kvorum.raftstore.store import idle_ticks
from tests.raftstore.log_writer import settle
from tests.raftstore.peers import MEMBER_CHANGE, acknowledge, idle_leader, new_peer

HAS_SPACE = DiskSpace(has_space=True)
THREE = Membership((1, 2, 3))


@pytest.fixture
def leader():
    """The leader of a single-node cluster."""
    peer = new_peer()
    while peer.raft.role is not Role.LEADER:
        peer.tick()
        settle(peer)
    return peer


@pytest.fixture
def follower():
    """A follower of server 2 in term 1."""
    peer = new_peer((1, 2, 3))
    peer.on_remote(AppendEntries(0, 2, 1, 1, 0, 0, 0, (Entry(1, COMMAND, b"x"),)))
    settle(peer)
    return peer


def test_a_proposal_is_appended_written_and_committed(leader):
    leader.propose(Propose(SYSTEM_REGION, 7, b"batch"), HAS_SPACE)

    output = settle(leader)

    assert Proposed(SYSTEM_REGION, 7, 1, 2) in output.to_server
    assert Committed(SYSTEM_REGION, 2, (Entry(1, COMMAND, b"batch"),)) in output.to_server


@pytest.mark.parametrize("leader_writes", [True, False])
def test_a_membership_change_records_the_voters_that_can_write_to_their_logs(leader_writes):
    """Server 4 responds to heartbeats, but its disk is hung or full. Server 5 has crashed."""
    peer = idle_leader((1, 2, 3, 4, 5))
    raft = peer.raft

    peer.propose(MEMBER_CHANGE, HAS_SPACE)
    peer.propose(Propose(SYSTEM_REGION, 8, b"later"), HAS_SPACE)
    while raft.log.between(raft.log.last_index, raft.log.last_index)[0].payload != b"later":
        assert raft.clock < 1_000
        peer.tick()
        acknowledge(peer, 2, 3)
        peer.on_remote(HeartbeatReply(0, 4, 1, 1, 0))
        peer.on_local(Applied(SYSTEM_REGION, raft.applying_index))
        if leader_writes:
            settle(peer)
        else:
            peer.turn()

    probe, change, _ = raft.log.between(2, 4)
    assert decode_payload(probe.payload, 1) == Payload(1, 0, 0, (), lease_grace_ms=INTEGER_MAX)
    health = leader_writes, True, True, False, False
    assert decode_payload(change.payload, 1).voters == tuple(enumerate(health, 1))


def test_a_leader_removes_no_server_until_it_has_applied_the_latest_membership_command():
    """The command may cancel the removal of server 2, and remove server 1 instead."""
    peer = idle_leader((1, 2))

    def run(ticks):
        for _ in range(ticks):
            peer.tick()
            settle(peer)
            acknowledge(peer, 2)

    peer.propose(MEMBER_CHANGE, HAS_SPACE)
    run(3)
    peer.on_local(Applied(SYSTEM_REGION, 2))  # the health check's entry
    run(3)
    peer.on_local(DesiredMembers(SYSTEM_REGION, (), (2,)))
    run(REMOVE_TICKS)
    assert peer.raft.membership.voters == (1, 2)

    peer.on_local(Applied(SYSTEM_REGION, peer.raft.commit_index))
    run(REMOVE_TICKS)
    assert peer.raft.membership.voters == (1,)


def test_a_deposed_leader_refuses_a_membership_change_that_waits_for_the_health_check():
    peer = idle_leader((1, 2, 3))
    peer.propose(MEMBER_CHANGE, HAS_SPACE)
    peer.on_remote(AppendEntries(0, 2, 1, 2, 1, 1, 1, ()))
    assert ProposalRefused(SYSTEM_REGION, 7, ErrorCode.NOT_LEADER) in peer.turn().to_server


def test_a_follower_refuses_a_membership_change(follower):
    follower.propose(MEMBER_CHANGE, HAS_SPACE)
    assert ProposalRefused(SYSTEM_REGION, 7, ErrorCode.NOT_LEADER) in follower.turn().to_server


def test_a_leader_removes_the_servers_of_removed_nodes(leader):
    def wait_for_removals():
        for _ in range(3 * REMOVE_TICKS):
            leader.tick()
            settle(leader)

    for learner in 2, 3:
        propose_membership(leader.raft, [Change(Action.ADD_LEARNER, learner)])
        settle(leader)

    leader.on_local(DesiredMembers(SYSTEM_REGION, (), (2, 3)))
    wait_for_removals()
    assert leader.raft.membership.learners == (
        2,
        3,
    )  # it has not applied an entry of its own term yet
    leader.on_local(Applied(SYSTEM_REGION, leader.raft.commit_index))
    wait_for_removals()

    assert leader.raft.membership == Membership((1,), removed=(2, 3))


def test_a_leader_admits_only_added_nodes(leader):
    """Node 2 was added, node 3 was removed, and node 4 is unknown."""
    leader.on_local(DesiredMembers(SYSTEM_REGION, ((2, "two:2"),), (3,)))
    leader.on_local(Applied(SYSTEM_REGION, leader.raft.commit_index))

    for server in 4, 3, 2:
        leader.on_join_request(server)
        settle(leader)

    assert leader.raft.membership == Membership((1,), learners=(2,))


def test_a_learner_is_not_promoted_until_it_has_synced_the_entry_that_added_it():
    """The log is so short that a learner whose disk is full or hung is within the allowed lag."""
    leader = idle_leader((1, 2))
    leader.on_local(DesiredMembers(SYSTEM_REGION, ((3, "three:3"),), ()))
    leader.on_join_request(3)
    settle(leader)
    acknowledge(leader, 2)

    leader.on_remote(AppendEntriesReply(0, 3, 1, 1, True, 0, 0, 0))
    leader.on_join_request(3)
    assert leader.raft.membership.learners == (3,)

    acknowledge(leader, 3)
    leader.on_join_request(3)
    assert leader.raft.membership.voters == (1, 2, 3)


def test_a_follower_refuses_proposals(follower):
    follower.propose(Propose(SYSTEM_REGION, 7, b"batch"), HAS_SPACE)

    assert follower.turn().to_server == [ProposalRefused(SYSTEM_REGION, 7, ErrorCode.NOT_LEADER)]


def test_a_commit_is_sent_with_the_next_append_or_tick():
    """An immediate heartbeat would cost each follower two more turns per put."""
    peer, term = new_peer((1, 2, 3)), 0
    while peer.raft.role is not Role.LEADER:
        peer.tick()
        settle(peer)
        term = peer.raft.current_term
        peer.on_remote(PreVoteReply(0, 2, 1, term, vote_granted=True))
        peer.on_remote(RequestVoteReply(0, 2, 1, term, vote_granted=True))
        settle(peer)

    peer.on_remote(AppendEntriesReply(0, 2, 1, term, True, 1, 0, 0))
    assert (peer.turn().to_peers, peer.raft.commit_index) == ([], 1)
    peer.tick()
    assert [(sent.target, sent.leader_commit) for sent in peer.turn().to_peers] == [(2, 1)]

    peer.propose(Propose(SYSTEM_REGION, 1, b"x"), HAS_SPACE)
    settle(peer)
    peer.on_remote(AppendEntriesReply(0, 2, 1, term, True, 2, 1, 0))
    assert (peer.turn().to_peers, peer.raft.commit_index) == ([], 2)
    peer.propose(Propose(SYSTEM_REGION, 2, b"y"), HAS_SPACE)
    assert [(type(sent), sent.leader_commit) for sent in peer.turn().to_peers] == [
        (AppendEntries, 2)
    ]
    peer.tick()
    assert peer.turn().to_peers == []


def test_a_follower_may_sleep_after_a_commit(follower):
    follower.on_remote(Heartbeat(0, 2, 1, 1, 1, 0))

    assert follower.turn().to_server == [Committed(SYSTEM_REGION, 1, (Entry(1, COMMAND, b"x"),))]
    assert idle_ticks(follower.raft) > 0


def test_a_saved_state_counts_as_applied(leader):
    """StateSaved may arrive before Applied."""
    leader.propose(Propose(SYSTEM_REGION, 7, b"batch"), HAS_SPACE)
    settle(leader)

    leader.on_local(StateSaved(SYSTEM_REGION, 2))

    assert (leader.raft.last_applied, leader.raft.saved_index) == (2, 2)


def test_a_role_is_reported_once(leader):
    fresh = new_peer()

    assert fresh.turn().to_server == [RoleChanged(SYSTEM_REGION, "follower", 0, 0)]
    assert fresh.turn().to_server == []
    assert leader.raft.leader_id == 1


def test_a_reply_is_sent_only_when_its_write_is_durable():
    peer = new_peer((1, 2, 3))
    peer.on_remote(AppendEntries(0, 2, 1, 1, 0, 0, 0, (Entry(1, COMMAND, b"x"),)))
    output = peer.turn()

    assert output.to_peers == []
    peer.on_local(LogWritten(SYSTEM_REGION, output.to_writer[0].number))
    (reply,) = peer.turn().to_peers
    assert isinstance(reply, AppendEntriesReply) and reply.success


def test_an_unexpected_write_acknowledgement_fails_an_assertion(leader):
    with pytest.raises(AssertionError):
        leader.on_local(LogWritten(SYSTEM_REGION, 99))


def test_a_read_index_request_is_refused_without_a_leader(leader):
    leaderless = new_peer((1, 2, 3))
    leader.on_local(ReadIndexRequest(SYSTEM_REGION, 5, lease=False))
    leaderless.on_local(ReadIndexRequest(SYSTEM_REGION, 6, lease=True))

    assert ReadIndexResponse(SYSTEM_REGION, 5, 1) in settle(leader).to_server
    assert ReadIndexResponse(SYSTEM_REGION, 6, None) in leaderless.turn().to_server


def test_log_status_reports_the_log_indexes(leader):
    leader.report_status((("turns", 7),))

    assert leader.turn().to_server == [LogStatus(SYSTEM_REGION, 1, 1, 0, (("turns", 7),))]


def test_a_leader_reports_each_followers_lag(leader):
    leader.propose(Propose(SYSTEM_REGION, 7, b"batch"), HAS_SPACE)
    settle(leader)
    leader.raft.progress[2] = Progress(next_index=3, match_index=1)
    leader.report_status(())

    assert leader.turn().to_server[-1].counters[-1] == ("behind_2", 1)


def test_a_saved_state_allows_compaction(leader):
    leader.on_local(Applied(SYSTEM_REGION, 1))
    leader.on_local(StateSaved(SYSTEM_REGION, 1))

    (write,) = leader.turn().to_writer

    assert write.base == Snapshot(1, 1, Membership((1,)))


def test_a_transfer_without_a_target_picks_the_best_successor(follower):
    peer = new_peer((1, 2, 3))
    elect(peer)
    peer.on_local(TransferLeadership(SYSTEM_REGION, 0))
    output = settle(peer)
    follower.on_local(TransferLeadership(SYSTEM_REGION, 0))

    assert any(isinstance(message, TimeoutNow) for message in output.to_peers)
    assert follower.turn().to_peers == []


def test_a_role_change_reports_its_reason():
    def reasons(output):
        return [
            message.reason
            for message in output.to_server
            if isinstance(message, RoleChanged) and message.reason
        ]

    deposed, silent, stalled = (new_peer((1, 2, 3)) for _ in range(3))
    waited = ticks_until(silent, lambda: silent.raft.role is Role.PRE_CANDIDATE)
    assert reasons(settle(silent)) == [f"no contact with a leader for {10 * waited} ms"]

    elect(deposed)
    deposed.on_local(TransferLeadership(SYSTEM_REGION, 2, "shutting down"))
    deposed.on_remote(Heartbeat(0, 2, 1, deposed.raft.current_term + 1, 0, 0))
    assert reasons(settle(deposed)) == ["transferred leadership to node 2: shutting down"]

    elect(silent)
    settle(silent)
    ticks_until(silent, lambda: silent.raft.role is Role.FOLLOWER)
    assert reasons(settle(silent)) == ["no response from a quorum for 300 ms"]

    elect(stalled)
    stalled.propose(Propose(SYSTEM_REGION, 1, b"x"), HAS_SPACE)
    stalled.turn()  # its write never completes
    term, last = stalled.raft.current_term, stalled.raft.log.last_index
    while stalled.raft.role is Role.LEADER:
        stalled.tick()
        for follower in 2, 3:
            stalled.on_remote(AppendEntriesReply(0, follower, 1, term, True, last, 0, 0))
    assert reasons(stalled.turn()) == ["disk write stalled for 1300 ms"]


def ticks_until(peer, condition):
    """Tick until the condition holds, and return the number of ticks."""
    ticks = 0
    while not condition():
        peer.tick()
        ticks += 1
    return ticks


def test_a_snapshot_chunk_is_read_sent_and_tracked():
    peer = compacted_leader()
    (request,) = [message for message in settle(peer).to_server if isinstance(message, ReadChunk)]

    peer.on_local(ChunkRead(SYSTEM_REGION, request.chunk._replace(data=b"some "), 10))
    assert peer.raft.progress[2].install.expected_bytes == 10
    (request,) = [message for message in peer.turn().to_server if isinstance(message, ReadChunk)]
    chunk = request.chunk._replace(data=b"bytes", done=True)
    peer.on_local(ChunkRead(SYSTEM_REGION, chunk))

    assert chunk in peer.turn().to_peers
    assert peer.raft.progress[2].install.all_sent


def test_a_chunk_that_was_requested_again_during_its_read_is_sent_once():
    peer = compacted_leader()
    (first,) = [message for message in settle(peer).to_server if isinstance(message, ReadChunk)]
    peer.raft.progress[2].install.resume()  # as after the answer to a probe
    (second,) = [message for message in settle(peer).to_server if isinstance(message, ReadChunk)]
    assert first == second
    chunk = first.chunk._replace(data=b"some ")

    peer.on_local(ChunkRead(SYSTEM_REGION, chunk))
    peer.on_local(ChunkRead(SYSTEM_REGION, chunk))

    assert peer.turn().to_peers.count(chunk) == 1


def test_an_unavailable_snapshot_returns_the_follower_to_probing():
    peer = compacted_leader()
    settle(peer)

    install = peer.raft.progress[2].install
    index = install.snapshot.last_included_index
    peer.on_local(SnapshotUnavailable(SYSTEM_REGION, 2, index - 1))
    assert peer.raft.progress[2].install is install, "that was an earlier snapshot"

    peer.on_local(SnapshotUnavailable(SYSTEM_REGION, 2, index))

    assert peer.raft.progress[2].state is ProgressState.PROBE


CHUNK = InstallSnapshot(0, 2, 1, 1, 9, 1, THREE, 0, b"bytes", done=True)


def test_a_state_is_installed_before_its_log_is_reset(follower):
    """A crash in between leaves the state ahead of the log, which storage/boot.py repairs."""
    follower.on_remote(CHUNK)
    output = follower.turn()
    assert output.to_server == [StageChunk(SYSTEM_REGION, CHUNK)]
    assert output.to_peers == []  # acknowledged only when it is staged

    follower.on_local(ChunkStaged(SYSTEM_REGION, 2, 9, 5))
    output = follower.turn()
    assert [type(message) for message in output.to_peers] == [InstallSnapshotReply]
    assert output.to_server == [InstallState(SYSTEM_REGION, Snapshot(9, 1, THREE))]
    assert output.to_writer == []

    follower.on_local(StateInstalled(SYSTEM_REGION, 9))
    (write,) = follower.turn().to_writer
    assert write.snapshot == Snapshot(9, 1, THREE)
    follower.on_local(LogWritten(SYSTEM_REGION, write.number))
    assert follower.raft.last_applied == 9


def test_a_snapshot_that_fails_verification_is_never_installed(follower):
    follower.on_remote(CHUNK)
    follower.turn()

    follower.on_local(StagingFailed(SYSTEM_REGION, 2, 9))

    (reply,) = follower.turn().to_peers
    assert reply.next_offset == 0
    assert follower.raft.receiving is None


def elect(peer):
    """Win an election with the vote of server 2, which then acknowledges the whole log."""
    while peer.raft.role is not Role.CANDIDATE:
        peer.tick()
        peer.on_remote(PreVoteReply(0, 2, 1, peer.raft.current_term, vote_granted=True))
    settle(peer)
    peer.on_remote(RequestVoteReply(0, 2, 1, peer.raft.current_term, vote_granted=True))
    settle(peer)
    last = peer.raft.log.last_index
    peer.on_remote(AppendEntriesReply(0, 2, 1, peer.raft.current_term, True, last, last, 0))
    settle(peer)


def compacted_leader():
    """Return a leader that has compacted the entries that server 2 needs."""
    peer = new_peer((1, 2), entries=(Entry(1, COMMAND, b"x"),), applied=1)
    peer.on_local(StateSaved(SYSTEM_REGION, 1))
    elect(peer)
    peer.on_local(Applied(SYSTEM_REGION, 2))
    peer.on_local(StateSaved(SYSTEM_REGION, 2))
    peer.raft.progress[2].match_index = 0
    peer.raft.progress[2].become_probe()
    peer.raft.progress[2].recent_active = True
    return peer


def test_state_hashes_are_relayed_in_both_directions(follower):
    request, response = StateHashRequest(0, 1, 2, 7), StateHashReply(0, 2, 1, 7, 4711)
    follower.on_local(request)
    follower.on_remote(response)

    output = follower.turn()

    assert (output.to_peers, output.to_server) == ([request], [response])


def test_would_campaign_predicts_the_next_election(follower, leader):
    while not follower.would_campaign:
        follower.tick()
    assert follower.raft.leader_id == 2

    follower.tick()
    assert follower.raft.leader_id != 2
    assert not leader.would_campaign


def test_a_removed_leaders_successor_campaigns_once_it_has_applied_the_removal(follower):
    removal = Entry(1, MEMBERSHIP, encode_membership(Membership((1, 3), removed=(2,))))
    follower.on_remote(AppendEntries(0, 2, 1, 1, 1, 1, 2, (removal,)))
    follower.on_remote(TimeoutNow(0, 2, 1, 1))
    settle(follower)
    follower.on_local(Applied(SYSTEM_REGION, 1))
    assert follower.raft.current_term == 1

    follower.on_local(Applied(SYSTEM_REGION, 2))

    assert follower.raft.role is Role.CANDIDATE
