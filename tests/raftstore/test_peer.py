"""raftstore/peer.py: what the driver passes between Raft and the node's other actors."""

from random import Random

import pytest

from kvorum.messages.client import ErrorCode
from kvorum.messages.local import (
    Applied,
    ChunkRead,
    ChunkStaged,
    Committed,
    DesiredMembers,
    DiskSpace,
    InstallState,
    LogStatus,
    LogStatusRequest,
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
from kvorum.messages.peer import (
    COMMAND,
    SYSTEM_REGION,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    HardState,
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
from kvorum.raft.core import Action, Change, propose_membership, start
from kvorum.raft.state.progress import Progress, ProgressState
from kvorum.raft.state.record import PersistentState, RaftConfig, Role
from kvorum.raftstore.counters import RaftCounters
from kvorum.raftstore.peer import DISMISS_TICKS, Driver

CONFIG = RaftConfig(log_trailing_entries=0)
THREE = Membership((1, 2, 3))
NOTHING_COUNTED = RaftCounters().counted()


def driver(voters=(1,), entries=(), applied=0):
    """A server's driver, started from a disk that holds these entries."""
    base = Snapshot(0, 0, Membership(voters))
    saved = PersistentState(HardState(1 if entries else 0, 0, applied), base, entries, applied)
    return Driver(start(0, 1, CONFIG, Random(1), saved))


def written(found):
    """Let all writes become durable, and return everything sent meanwhile."""
    said = found.turn()
    while True:
        for write in said.to_writer:
            found.on_local(LogWritten(SYSTEM_REGION, write.number))
        more = found.turn()
        said = type(said)(*(old + new for old, new in zip(said, more, strict=True)))
        if not more.to_writer:
            return said
        said.to_writer[:] = more.to_writer


@pytest.fixture
def leader():
    """The leader of a cluster of one."""
    found = driver()
    while found.raft.role is not Role.LEADER:
        found.tick()
        written(found)
    return found


@pytest.fixture
def follower():
    """A follower of server 2, in term 1."""
    found = driver((1, 2, 3))
    found.on_peer(AppendEntries(0, 2, 1, 1, 0, 0, 0, (Entry(1, COMMAND, b"x"),)))
    written(found)
    return found


def test_a_proposal_is_appended_written_and_then_committed(leader):
    """The way of a put through the node."""
    leader.on_local(Propose(SYSTEM_REGION, 7, b"batch"))

    said = written(leader)

    assert Proposed(SYSTEM_REGION, 7, 1, 2) in said.to_server
    assert Committed(SYSTEM_REGION, 2, (Entry(1, COMMAND, b"batch"),)) in said.to_server


def test_a_leader_removes_the_servers_that_an_operator_does_not_want(leader):
    """One after the other, each as soon as that is safe."""

    def lets_time_pass():
        for _ in range(3 * DISMISS_TICKS):
            leader.tick()
            written(leader)

    for learner in 2, 3:
        propose_membership(leader.raft, [Change(Action.ADD_LEARNER, learner)])
        written(leader)

    leader.on_local(DesiredMembers(SYSTEM_REGION, (), (2, 3)))
    lets_time_pass()
    assert leader.raft.membership.learners == (2, 3)  # its state may be one from before its term
    leader.on_local(Applied(SYSTEM_REGION, leader.raft.commit_index))
    lets_time_pass()

    assert leader.raft.membership == Membership((1,), removed=(2, 3))


def test_a_leader_admits_only_the_nodes_that_an_operator_wants(leader):
    """Node 2 was added, node 3 was removed, and nobody knows node 4."""
    leader.on_local(DesiredMembers(SYSTEM_REGION, ((2, "two:2"),), (3,)))
    leader.on_local(Applied(SYSTEM_REGION, leader.raft.commit_index))

    for server in 4, 3, 2:
        leader.on_newcomer(server)
        written(leader)

    assert leader.raft.membership == Membership((1,), learners=(2,))


def test_a_full_disk_keeps_the_end_of_its_log(leader):
    """O1: without it a full follower needed a snapshot, and a new leader could commit nothing."""
    raft = leader.raft
    raft.config = raft.config._replace(log_trailing_entries=100)
    for number in range(10):
        leader.on_local(Propose(SYSTEM_REGION, number, bytes(100_000)))
        written(leader)
    leader.on_local(DiskSpace(has_space=False))

    leader.on_local(Applied(SYSTEM_REGION, raft.commit_index))
    leader.on_local(StateSaved(SYSTEM_REGION, raft.commit_index))

    assert raft.log.last_index - raft.log.truncated_index == 3


def test_a_refused_proposal_says_why(follower):
    """C1: it is certain that it is not in the log."""
    follower.on_local(Propose(SYSTEM_REGION, 7, b"batch"))

    assert follower.turn().to_server == [ProposalRefused(SYSTEM_REGION, 7, ErrorCode.NOT_LEADER)]


def test_a_leader_with_a_full_disk_refuses_proposals_and_leads_on(leader):
    """O1: with space again, it accepts them again."""
    leader.on_local(DiskSpace(has_space=False))
    leader.on_local(Propose(SYSTEM_REGION, 7, b"batch"))
    leader.on_local(DiskSpace(has_space=True))
    leader.on_local(Propose(SYSTEM_REGION, 8, b"batch"))

    assert leader.turn().to_server == [
        DiskSpace(has_space=False),
        ProposalRefused(SYSTEM_REGION, 7, ErrorCode.DISK_FULL),
        DiskSpace(has_space=True),
        Proposed(SYSTEM_REGION, 8, 1, 2),
    ]


def test_a_full_disk_takes_proposals_that_make_room(leader):
    """O1: as long as the reserve is not used up as well."""
    leader.on_local(DiskSpace(has_space=False))
    leader.on_local(Propose(SYSTEM_REGION, 7, b"deletions", fits_reserve=True))
    leader.on_local(DiskSpace(has_space=False, has_space_for_deletions=False))
    leader.on_local(Propose(SYSTEM_REGION, 8, b"deletions", fits_reserve=True))

    assert leader.turn().to_server[1::2] == [
        Proposed(SYSTEM_REGION, 7, 1, 2),
        ProposalRefused(SYSTEM_REGION, 8, ErrorCode.DISK_FULL),
    ]


def test_a_commit_is_sent_with_the_next_append_or_tick():
    """A heartbeat at once would cost each follower two more turns for a lone client's put."""
    group, term = driver((1, 2, 3)), 0
    while group.raft.role is not Role.LEADER:
        group.tick()
        written(group)
        term = group.raft.current_term
        group.on_peer(PreVoteReply(0, 2, 1, term, vote_granted=True))
        group.on_peer(RequestVoteReply(0, 2, 1, term, vote_granted=True))
        written(group)

    group.on_peer(AppendEntriesReply(0, 2, 1, term, True, 1, 0, 0))
    assert (group.turn().to_peers, group.raft.commit_index) == ([], 1)
    group.tick()
    assert [(sent.target, sent.leader_commit) for sent in group.turn().to_peers] == [(2, 1)]

    group.on_local(Propose(SYSTEM_REGION, 1, b"x"))
    written(group)
    group.on_peer(AppendEntriesReply(0, 2, 1, term, True, 2, 1, 0))
    assert (group.turn().to_peers, group.raft.commit_index) == ([], 2)
    group.on_local(Propose(SYSTEM_REGION, 2, b"y"))
    assert [(type(sent), sent.leader_commit) for sent in group.turn().to_peers] == [
        (AppendEntries, 2)
    ]
    group.tick()
    assert group.turn().to_peers == []


def test_a_follower_that_knows_the_commit_may_sleep(follower):
    """No client waits for anything that only a tick would do."""
    follower.on_peer(Heartbeat(0, 2, 1, 1, 1, 0))

    assert follower.turn().to_server == [Committed(SYSTEM_REGION, 1, (Entry(1, COMMAND, b"x"),))]
    assert follower.idle_ticks() > 0


def test_a_saved_state_counts_as_applied(leader):
    """StateSaved may arrive before Applied."""
    leader.on_local(Propose(SYSTEM_REGION, 7, b"batch"))
    written(leader)

    leader.on_local(StateSaved(SYSTEM_REGION, 2))

    assert (leader.raft.last_applied, leader.raft.saved_index) == (2, 2)


def test_a_new_role_is_reported(leader):
    """The KVServer accepts or refuses requests by it."""
    fresh = driver()

    assert fresh.turn().to_server == [RoleChanged(SYSTEM_REGION, "follower", 0, 0)]
    assert fresh.turn().to_server == []
    assert leader.raft.leader_id == 1


def test_a_reply_leaves_when_its_write_is_durable():
    """D1, D2: the write and the messages that wait for it stay together."""
    found = driver((1, 2, 3))
    found.on_peer(AppendEntries(0, 2, 1, 1, 0, 0, 0, (Entry(1, COMMAND, b"x"),)))
    said = found.turn()

    assert said.to_peers == []
    found.on_local(LogWritten(SYSTEM_REGION, said.to_writer[0].number))
    (reply,) = found.turn().to_peers
    assert isinstance(reply, AppendEntriesReply) and reply.success


def test_a_write_that_was_never_handed_out_is_our_bug(leader):
    """One write is in flight at most, and the LogWriter answers each once."""
    with pytest.raises(AssertionError):
        leader.on_local(LogWritten(SYSTEM_REGION, 99))


def test_a_read_gets_its_index_or_must_be_asked_again(leader):
    """R1: without a leader there is no read index."""
    lonely = driver((1, 2, 3))
    leader.on_local(ReadIndexRequest(SYSTEM_REGION, 5, lease=False))
    lonely.on_local(ReadIndexRequest(SYSTEM_REGION, 6, lease=True))

    assert ReadIndexResponse(SYSTEM_REGION, 5, 1) in written(leader).to_server
    assert ReadIndexResponse(SYSTEM_REGION, 6, None) in lonely.turn().to_server


def test_marks_report_the_indexes_of_the_log(leader):
    """For a node's status."""
    leader.on_local(LogStatusRequest(SYSTEM_REGION))

    assert leader.turn().to_server == [LogStatus(SYSTEM_REGION, 1, 1, 0, NOTHING_COUNTED)]


def test_a_leader_counts_the_entries_that_a_node_lacks(leader):
    """Of a learner too, until it has all."""
    leader.on_local(Propose(SYSTEM_REGION, 7, b"batch"))
    written(leader)
    leader.raft.progress[2] = Progress(next_index=3, match_index=1)
    leader.on_local(LogStatusRequest(SYSTEM_REGION))

    assert leader.turn().to_server[-1].counters[-1] == ("behind_2", 1)


def test_a_saved_state_lets_the_log_be_compacted(leader):
    """D11: but no further than the state is durable."""
    leader.on_local(Applied(SYSTEM_REGION, 1))
    leader.on_local(StateSaved(SYSTEM_REGION, 1))

    (write,) = leader.turn().to_writer

    assert write.base == Snapshot(1, 1, Membership((1,)))


def test_a_handover_transfers_to_the_best_successor(follower):
    """Without a successor it changes nothing."""
    found = driver((1, 2, 3))
    leads(found)
    found.on_local(TransferLeadership(SYSTEM_REGION, 0))
    said = written(found)
    follower.on_local(TransferLeadership(SYSTEM_REGION, 0))

    assert any(isinstance(message, TimeoutNow) for message in said.to_peers)
    assert follower.turn().to_peers == []


def test_a_server_says_why_leadership_changed():
    """Operators ask that first, and terms and ids do not tell."""

    def reasons(said):
        return [at.reason for at in said.to_server if isinstance(at, RoleChanged) and at.reason]

    deposed, silent, stalled = (driver((1, 2, 3)) for _ in range(3))
    waited = ticks_until(silent, lambda: silent.raft.role is Role.PRE_CANDIDATE)
    assert reasons(written(silent)) == [f"no contact with a leader for {10 * waited} ms"]

    leads(deposed)
    deposed.on_local(TransferLeadership(SYSTEM_REGION, 2, "it stops"))
    deposed.on_peer(Heartbeat(0, 2, 1, deposed.raft.current_term + 1, 0, 0))
    assert reasons(written(deposed)) == ["transferred leadership to node 2: it stops"]

    leads(silent)
    written(silent)
    ticks_until(silent, lambda: silent.raft.role is Role.FOLLOWER)
    assert reasons(written(silent)) == ["no response from a quorum for 300 ms"]

    leads(stalled)
    stalled.on_local(Propose(SYSTEM_REGION, 1, b"x"))
    stalled.turn()  # its write never ends
    while stalled.raft.role is Role.LEADER:
        stalled.tick()
        for follower in 2, 3:
            stalled.on_peer(HeartbeatReply(0, follower, 1, stalled.raft.current_term, 0))
    assert reasons(stalled.turn()) == ["disk write stalled for 1300 ms"]


def ticks_until(found, condition):
    """Let time pass; how many ticks it took."""
    ticks = 0
    while not condition():
        found.tick()
        ticks += 1
    return ticks


def test_a_chunk_is_read_sent_and_counted():
    """A follower that needs compacted entries gets a snapshot."""
    found = cut_leader()
    (wanted,) = [at for at in written(found).to_server if isinstance(at, ReadChunk)]

    found.on_local(ChunkRead(SYSTEM_REGION, wanted.chunk._replace(data=b"some "), 10))
    assert found.raft.progress[2].install.expected_bytes == 10
    (wanted,) = [at for at in found.turn().to_server if isinstance(at, ReadChunk)]
    chunk = wanted.chunk._replace(data=b"bytes", done=True)
    found.on_local(ChunkRead(SYSTEM_REGION, chunk))

    assert chunk in found.turn().to_peers
    assert found.raft.progress[2].install.all_sent


def test_a_snapshot_that_cannot_be_read_is_given_up():
    """The leader probes the follower, and sends the next snapshot."""
    found = cut_leader()
    written(found)

    found.on_local(SnapshotUnavailable(SYSTEM_REGION, 2))

    assert found.raft.progress[2].state is ProgressState.PROBE


CHUNK = InstallSnapshot(0, 2, 1, 1, 9, 1, THREE, 0, b"bytes", done=True)


def test_a_state_is_installed_before_the_log_that_follows_it(follower):
    """A crash between the two leaves a state ahead of its log, which storage/boot.py repairs."""
    follower.on_peer(CHUNK)
    said = follower.turn()
    assert said.to_server == [StageChunk(SYSTEM_REGION, CHUNK)]
    assert said.to_peers == []  # acknowledged only when it is staged

    follower.on_local(ChunkStaged(SYSTEM_REGION, 2, 9, 5))
    said = follower.turn()
    assert [type(at) for at in said.to_peers] == [InstallSnapshotReply]
    assert said.to_server == [InstallState(SYSTEM_REGION, Snapshot(9, 1, THREE))]
    assert said.to_writer == []

    follower.on_local(StateInstalled(SYSTEM_REGION, 9))
    (write,) = follower.turn().to_writer
    assert write.snapshot == Snapshot(9, 1, THREE)
    follower.on_local(LogWritten(SYSTEM_REGION, write.number))
    assert follower.raft.last_applied == 9


def test_a_snapshot_that_does_not_verify_is_never_installed(follower):
    """D10: the leader starts it again."""
    follower.on_peer(CHUNK)
    follower.turn()

    follower.on_local(StagingFailed(SYSTEM_REGION, 2, 9))

    (reply,) = follower.turn().to_peers
    assert reply.next_offset == 0
    assert follower.raft.receiving is None


def leads(found):
    """Let it win an election with the vote of server 2, which then acknowledges its whole log."""
    while found.raft.role is not Role.CANDIDATE:
        found.tick()
        found.on_peer(PreVoteReply(0, 2, 1, found.raft.current_term, vote_granted=True))
    written(found)
    found.on_peer(RequestVoteReply(0, 2, 1, found.raft.current_term, vote_granted=True))
    written(found)
    last = found.raft.log.last_index
    found.on_peer(AppendEntriesReply(0, 2, 1, found.raft.current_term, True, last, last, 0))
    written(found)


def cut_leader():
    """A leader whose log no longer has the entries that server 2 lacks after a crash."""
    found = driver((1, 2), entries=(Entry(1, COMMAND, b"x"),), applied=1)
    found.on_local(StateSaved(SYSTEM_REGION, 1))
    leads(found)
    found.on_local(Applied(SYSTEM_REGION, 2))
    found.on_local(StateSaved(SYSTEM_REGION, 2))
    found.raft.progress[2].match_index = 0
    found.raft.progress[2].become_probe()
    found.raft.progress[2].recent_active = True
    return found


def test_state_hashes_pass_through_in_both_directions(follower):
    """S6: Raft itself does not see them."""
    question, answer = StateHashRequest(0, 1, 2, 7), StateHashReply(0, 2, 1, 7, 4711)
    follower.on_local(question)
    follower.on_peer(answer)

    said = follower.turn()

    assert (said.to_peers, said.to_server) == ([question], [answer])


def test_a_driver_knows_which_tick_begins_an_election(follower, leader):
    """Its actor holds that tick back until the messages that wait were handled."""
    while not follower.would_campaign:
        follower.tick()
    assert follower.raft.leader_id == 2

    follower.tick()
    assert follower.raft.leader_id != 2
    assert not leader.would_campaign
