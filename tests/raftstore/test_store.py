"""The Store routes messages by region, and owns the state that all replicas of a node share."""

from random import Random

import pytest

from kvorum.messages.client import RaftView, RaftViewRequest
from kvorum.messages.codec import MEMBERS_MAX
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import (
    Applied,
    Committed,
    DesiredMembers,
    DiskSpace,
    LogWritten,
    ProposalRefused,
    Propose,
    Proposed,
    StateSaved,
)
from kvorum.messages.peer import (
    COMMAND,
    SYSTEM_REGION,
    AppendEntries,
    Entry,
    FullDisk,
    HardState,
    Heartbeat,
    Membership,
    PeerAddress,
    RequestVote,
    RequestVoteReply,
    Snapshot,
    StateHashRequest,
)
from kvorum.raft.core import start
from kvorum.raft.state.record import LEADER, PersistentState, RaftConfig
from kvorum.raftstore.store import (
    ANNOUNCE_TICKS,
    ANNOUNCEMENT_TTL_TICKS,
    JOIN_TICKS,
    AddressBook,
    Store,
    idle_ticks,
)

OTHER_REGION = 7
REGIONS = (SYSTEM_REGION, OTHER_REGION)
CONFIG = RaftConfig(log_trailing_entries=100)
ENTRY = Entry(1, COMMAND, b"x")


def new_store(voters=(1, 2, 3), applied=0):
    """Start server 1 in two regions, each of which has applied this many entries."""
    term = 1 if applied else 0
    base = Snapshot(applied, term, Membership(voters))
    state = PersistentState(HardState(term, 0, applied), base, (), applied)
    return Store([start(region, 1, CONFIG, Random(region), state) for region in REGIONS], 10, int)


def settle(store):
    """Complete all log writes, and return the messages for the KVServer."""
    to_server = []
    while True:
        turn = store.turn()
        to_server += turn.to_server
        if not turn.to_writer:
            return to_server
        store.on_local([LogWritten(write.region, write.number) for write in turn.to_writer])


def advance(store, ticks):
    """Deliver several ticks at once, and return the turn that follows."""
    for _ in range(ticks):
        store.tick()
    return store.turn()


@pytest.fixture
def leader():
    """A single-node store that leads both regions."""
    store = new_store((1,))
    while any(peer.raft.role is not LEADER for peer in store.peers.values()):
        store.tick()
        settle(store)
    return store


def test_a_turn_yields_one_log_batch_for_all_regions(leader):
    leader.on_local([Propose(region, 5, b"%d" % region) for region in REGIONS])

    batch = leader.turn().to_writer

    assert [(write.region, write.entries[0].payload) for write in batch] == [(0, b"0"), (1, b"7")]


def test_a_region_commits_while_another_waits_for_its_write(leader):
    leader.on_local([Propose(region, 5, b"x") for region in REGIONS])
    _, other = leader.turn().to_writer

    leader.on_local([LogWritten(other.region, other.number)])

    assert leader.turn().to_server == [Committed(OTHER_REGION, 2, (ENTRY,))]


def test_a_region_votes_while_another_waits_for_its_write():
    store = new_store()
    store.on_remote([AppendEntries(SYSTEM_REGION, 2, 1, 1, 0, 0, 0, (ENTRY,))])
    assert len(store.turn().to_writer) == 1  # never acknowledged

    store.on_remote([RequestVote(OTHER_REGION, 3, 1, 4, 0, 0, False)])
    (write,) = store.turn().to_writer
    store.on_local([LogWritten(write.region, write.number)])

    assert store.turn().to_peers == [RequestVoteReply(OTHER_REGION, 1, 3, 4, vote_granted=True)]
    assert [peer.raft.current_term for peer in store.peers.values()] == [1, 4]


def test_messages_for_unknown_regions_are_dropped_and_counted(leader):
    leader.on_remote([Heartbeat(9, 2, 1, 5, 0, 0)])
    leader.on_local([Propose(9, 1, b"x")])

    assert leader.turn()[:3] == ([], [], [])
    assert leader.dropped == {"unknown_region": 1, "non_member": 0}


def test_messages_from_non_members_are_dropped_and_counted(leader):
    leader.on_remote([Heartbeat(OTHER_REGION, 2, 1, 5, 0, 0), PeerAddress(0, 2, 1, 9, b"host:2")])

    assert leader.dropped == {"unknown_region": 0, "non_member": 2}
    assert advance(leader, ANNOUNCE_TICKS).endpoints == {}


def test_a_message_between_kvservers_keeps_its_region():
    store, request = new_store(), StateHashRequest(OTHER_REGION, 1, 2, 7)

    store.on_local([request])

    assert store.turn().to_peers == [request]


def test_the_store_sleeps_only_as_long_as_all_regions_can():
    store = new_store()
    settle(store)
    assert store.idle_ticks() == 0
    advance(store, 1)
    assert 0 < store.idle_ticks() <= min(idle_ticks(peer.raft) for peer in store.peers.values())

    store.on_remote([AppendEntries(OTHER_REGION, 2, 1, 1, 0, 0, 0, (ENTRY,))])
    store.turn()

    assert store.idle_ticks() == 0


def test_sleeping_through_idle_ticks_does_not_delay_an_election():
    store = Store([new_store().system.raft], 10, int)
    raft = store.system.raft
    store.on_remote([Heartbeat(SYSTEM_REGION, 2, 1, 0, 0, 0)])
    settle(store)
    timeout, elapsed = raft.election_timeout, 0

    while raft.leader_id:
        ticks = store.idle_ticks() + 1
        advance(store, ticks)
        elapsed += ticks

    assert elapsed == timeout


def test_a_heartbeat_that_waited_during_a_pause_prevents_an_election():
    store = new_store()
    store.on_remote([Heartbeat(region, 2, 1, 1, 0, 0) for region in REGIONS])
    settle(store)

    for _ in range(10 * CONFIG.election_ticks_max):
        store.tick()
    store.on_remote([Heartbeat(SYSTEM_REGION, 2, 1, 1, 0, 0)])
    store.turn()
    assert [peer.raft.leader_id for peer in store.peers.values()] == [2, 2]

    advance(store, CONFIG.heartbeat_ticks - 1)  # a waiting heartbeat may be delivered late
    assert [peer.raft.leader_id for peer in store.peers.values()] == [2, 2]
    advance(store, 1)
    assert [peer.raft.leader_id for peer in store.peers.values()] == [2, 0]


@pytest.mark.parametrize("region", REGIONS)
def test_a_full_disk_refuses_proposals_until_there_is_space(leader, region):
    full, free = DiskSpace(has_space=False), DiskSpace(has_space=True)

    leader.on_local([full, Propose(region, 7, b"x"), free, Propose(region, 8, b"x")])

    assert leader.turn().to_server == [
        full,
        free,
        ProposalRefused(region, 7, ErrorCode.DISK_FULL),
        Proposed(region, 8, 1, 2),
    ]


@pytest.mark.parametrize("region", REGIONS)
def test_full_followers_matter_once_the_others_are_no_quorum(region):
    store, (first, second) = new_store(), (FullDisk(region, each, 1) for each in (2, 3))
    store.turn()
    stranger = FullDisk(region, 9, 1)
    for report, is_passed_on in (first, False), (first, False), (stranger, False), (second, True):
        store.on_remote([report])
        assert (report in store.turn().to_server) is is_passed_on


def test_a_full_disk_accepts_proposals_that_free_space_while_the_reserve_lasts(leader):
    leader.on_local([DiskSpace(has_space=False), Propose(0, 7, b"x", fits_reserve=True)])
    leader.on_local([DiskSpace(False, False), Propose(0, 8, b"x", fits_reserve=True)])

    assert leader.turn().to_server[2:] == [
        Proposed(0, 7, 1, 2),
        ProposalRefused(0, 8, ErrorCode.DISK_FULL),
    ]


@pytest.mark.parametrize("region", REGIONS)
def test_a_full_disk_keeps_the_end_of_the_log(leader, region):
    """If the whole log were compacted, a follower that lags slightly would need a snapshot.

    If its disk is full too, it could not install one, and a new leader could commit nothing.
    """
    raft = leader.peers[region].raft
    for number in range(10):
        leader.on_local([Propose(region, number, bytes(100_000))])
        settle(leader)

    index = raft.commit_index
    leader.on_local([DiskSpace(has_space=False), Applied(region, index), StateSaved(region, index)])

    assert raft.log.last_index - raft.log.truncated_index == 3


def test_a_node_requests_to_join_until_it_votes():
    joining, learner, voter = new_store(()), new_store((2, 3)), new_store()

    for store in (joining, learner):
        assert advance(store, JOIN_TICKS).requests_join
        assert not advance(store, 1).requests_join
    assert not advance(voter, JOIN_TICKS).requests_join
    assert (joining.knows_members, learner.knows_members) == (False, True)


def test_a_node_does_not_request_to_join_while_its_disk_is_full():
    learner = new_store((2, 3))
    for has_space in False, True:
        learner.on_local([DiskSpace(has_space)])
        assert advance(learner, JOIN_TICKS).requests_join is has_space


def test_a_join_request_concerns_only_the_system_region(leader):
    leader.on_local([Applied(region, 1) for region in REGIONS])
    leader.on_local([DesiredMembers(SYSTEM_REGION, ((2, "two:2"),), ())])

    leader.on_join_request(2)

    assert [peer.raft.membership.learners for peer in leader.peers.values()] == [(2,), ()]


def test_a_view_request_is_answered_for_the_system_region(leader):
    leader.on_local([RaftViewRequest(5, 0, 1)])

    (view,) = leader.turn().to_server

    assert isinstance(view, RaftView) and view.request_id == 5


def test_the_trace_records_a_new_leader():
    store = new_store()

    def trace_rows():
        store.on_local([RaftViewRequest(1, 0, 1)])
        (view,) = [each for each in settle(store) if isinstance(each, RaftView)]
        return view.trace

    trace_rows()  # the first request enables tracing
    before = trace_rows()
    store.on_remote([Heartbeat(SYSTEM_REGION, 2, 1, 9, 0, 0)])
    settle(store)

    _heartbeat, row = trace_rows()[len(before) :]
    assert row[3:5] == (9, 2)  # the term and the leader


def test_only_an_added_or_moved_node_announces_its_address():
    store = new_store((1, 2), applied=5)
    assert PeerAddress not in map(type, advance(store, ANNOUNCE_TICKS).to_peers)

    store = new_store((1, 2), applied=5)
    store.on_local([DesiredMembers(SYSTEM_REGION, ((1, "here:1"),), ())])
    assert PeerAddress(0, 1, 2, 5, b"here:1") in advance(store, ANNOUNCE_TICKS).to_peers


def test_an_announcement_counts_only_if_its_sender_is_ahead_and_expires():
    """A delayed announcement could otherwise restore an address that the node no longer has."""
    store = new_store((1, 2), applied=5)
    for index, endpoint in ((6, b"there:2"), (5, b"earlier:2"), (7, b"\xff nowhere")):
        store.on_remote([PeerAddress(0, 2, 1, index, endpoint)])

    assert advance(store, ANNOUNCE_TICKS).endpoints == {2: "there:2"}
    assert advance(store, ANNOUNCEMENT_TTL_TICKS).endpoints == {}


def test_a_removed_node_keeps_its_address_until_raft_removes_it():
    """Until then a quorum may need it."""
    store = new_store((1, 2), applied=5)
    store.on_local([DesiredMembers(SYSTEM_REGION, ((2, "member:2"), (3, "non-member:3")), ())])
    store.on_local([DesiredMembers(SYSTEM_REGION, (), (2, 3))])

    assert store.turn().endpoints == {2: "member:2"}


def test_the_number_of_announced_addresses_is_bounded():
    """Each address costs two sockets."""
    addresses = AddressBook(new_store((1, 2), applied=5).system.raft, lambda: 0)
    for node in range(2, 99):
        addresses.on_announcement(PeerAddress(0, node, 1, 6, b"there:2"))

    assert len(addresses.endpoints()) == MEMBERS_MAX
