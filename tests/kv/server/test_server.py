"""The request path through Server, Admin and Region."""

import pytest

from kvorum.kv.clerk.op import Request, create_space, delete, delete_range, grant, in_space
from kvorum.kv.clerk.op import get as get_key
from kvorum.kv.clerk.op import put as put_key
from kvorum.kv.clerk.op import txn as transaction
from kvorum.kv.clerk.op.admin import compact, remove_member, set_member, transfer_leadership
from kvorum.kv.commands import COMMANDS, FEATURE_LEVEL
from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.put import Append
from kvorum.kv.region.applier import APPLIED_REPORT_BYTES
from kvorum.kv.region.batch_delay import BATCH_MS
from kvorum.kv.region.compaction import SCAN_IDLE_MS_MIN
from kvorum.kv.region.region import ACTIVE_TIMER_MS
from kvorum.kv.region.replica import PARKED_MAX, PARKED_MS_MAX, PAUSE_MS
from kvorum.kv.server.admin import LISTINGS_PER_TURN, QUEUED_MAX
from kvorum.kv.server.admission import SESSION_OPENS_MAX
from kvorum.kv.state.sessions import CLOCK_UPDATES, SESSION_IDLE_MS, SESSIONS_MAX
from kvorum.messages.client import (
    STALE,
    VERSION,
    BatchResult,
    CountersRequest,
    ErrorResponse,
    HealthRequest,
    HealthResponse,
    Hello,
    MembersRequest,
    OpenSession,
    PlacementProblems,
    RaftView,
    RaftViewRequest,
    ReadResponse,
    SamplesRequest,
    SessionOpened,
    Status,
    StatusRequest,
    Welcome,
    WriteRequest,
    WriteResponse,
)
from kvorum.messages.client_codec import encode
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import (
    Applied,
    Committed,
    DesiredMembers,
    DiskSpace,
    LogStatus,
    ProposalRefused,
    Proposed,
    ReadIndexResponse,
    RoleChanged,
    TransferLeadership,
)
from kvorum.messages.payload import Payload, decode_payload, encode_payload
from kvorum.messages.peer import COMMAND, NOOP, SYSTEM_REGION, Entry
from tests.kv.conftest import (
    FOLLOWER,
    LEADER,
    NODE_INFO,
    Node,
    get,
    open_session,
    put,
    refusals,
    values_of,
)

NO_LEADER = RoleChanged(SYSTEM_REGION, "follower", 0, 3)


def test_a_write_is_answered_when_it_is_committed(node):
    session = node.session()

    assert node.send(b"clerk", put(session, 1)) == []
    node.append()
    assert node.commit() == [(b"clerk", WriteResponse(session, 1, 2, (BatchResult(1, 2, ()),)))]
    assert values_of(node.store) == {b"k": b"v"}


def reported_indexes(node):
    """Finish a turn and return the applied indexes reported to Raft."""
    to_raft = node.server.turn(node.now_ms).to_raft
    return [message.applied_index for message in to_raft if isinstance(message, Applied)]


def test_the_applied_index_is_reported_periodically(node):
    node.turn()
    entry = Entry(3, NOOP, b"")
    node.server.on_raft(Committed(SYSTEM_REGION, 1, (entry,)))
    assert reported_indexes(node) == []
    node.now_ms += ACTIVE_TIMER_MS
    assert reported_indexes(node) == [1]

    node.server.on_raft(Committed(SYSTEM_REGION, 2, (entry,)))
    node.server.on_frame(b"clerk", encode(get(1, b"k")))
    assert reported_indexes(node) == []
    node.now_ms += ACTIVE_TIMER_MS
    assert reported_indexes(node) == [2]
    assert reported_indexes(node) == []


def test_the_applied_index_is_reported_immediately_after_many_bytes(node):
    node.server.on_raft(Committed(SYSTEM_REGION, 1, (Entry(3, NOOP, bytes(APPLIED_REPORT_BYTES)),)))

    assert reported_indexes(node) == [1]


def test_a_follower_redirects_to_the_leader(follower):
    assert refusals(follower.send(b"clerk", put(1, 1), open_session(5, 1))) == [
        (ErrorCode.NOT_LEADER, "two:2"),
        (ErrorCode.NOT_LEADER, "two:2"),
    ]


def test_a_parked_request_is_redirected_as_soon_as_a_leader_is_elected():
    node = Node(NO_LEADER)
    assert node.send(b"clerk", put(1, 1)) == []

    node.server.on_raft(FOLLOWER)

    assert node.turn() == [(b"clerk", ErrorResponse(1, 1, ErrorCode.NOT_LEADER, "two:2"))]
    assert node.turn() == []


def test_a_parked_request_is_refused_after_a_timeout():
    node = Node(NO_LEADER)
    node.send(b"clerk", put(1, 1))
    node.now_ms = PARKED_MS_MAX - ACTIVE_TIMER_MS
    assert node.turn() == []

    node.now_ms = PARKED_MS_MAX

    assert refusals(node.turn()) == [(ErrorCode.NOT_LEADER, "")]


def test_parked_requests_are_limited():
    node = Node(NO_LEADER)

    replies = node.send(b"clerk", *(put(1, number + 1) for number in range(PARKED_MAX + 1)))

    assert refusals(replies) == [(ErrorCode.NOT_LEADER, "")]


def test_a_deposed_leader_distinguishes_queued_from_proposed_writes(node):
    session = node.session()
    node.send(b"clerk", put(session, 1))
    node.append()
    node.now_ms += BATCH_MS
    node.send(b"clerk", put(session, 2))
    node.send(b"clerk", put(session, 3))

    node.server.on_raft(FOLLOWER)

    never_proposed, *proposed = refusals(node.turn())
    assert never_proposed == (ErrorCode.NOT_LEADER, "two:2")
    assert proposed == [(ErrorCode.LEADERSHIP_LOST, "two:2")] * 2
    del node.log[1:]
    assert node.commit() == []  # applied without a second response
    assert values_of(node.store) == {b"k": b"v"}


def test_a_write_whose_entry_was_overwritten_is_redirected(node):
    session = node.session()
    node.send(b"clerk", put(session, 1))
    node.append()
    node.log[:] = [node.log[0]._replace(payload=encode_payload(Payload(FEATURE_LEVEL, 0, 0, ())))]

    replies = node.commit(term=4)

    assert refusals(replies) == [(ErrorCode.NOT_LEADER, "one:1")]
    assert values_of(node.store) == {}


def test_a_refused_proposal_passes_its_code_on_to_the_clients(node):
    session = node.session()
    codes = [
        ErrorCode.OVERLOADED,
        ErrorCode.DISK_FULL,
        ErrorCode.TOO_LARGE,
        ErrorCode.OVERLOADED,
        ErrorCode.NOT_LEADER,
    ]
    for number, _ in enumerate(codes, 1):
        node.now_ms += BATCH_MS
        node.send(bytes([number]), put(session, number))

    node.server.on_raft(DiskSpace(has_space=False))
    for message, code in zip(node.log, codes, strict=True):
        node.server.on_raft(ProposalRefused(SYSTEM_REGION, message.number, code))

    assert [reason for reason, _ in refusals(node.turn())] == [
        ErrorCode.OVERLOADED,
        ErrorCode.DISK_FULL,
        ErrorCode.TOO_LARGE,
        ErrorCode.OVERLOADED,
        ErrorCode.NOT_LEADER,
    ]


def test_an_oversized_operation_is_refused_before_the_log(node):
    session = node.session()
    large = put(session, 3)
    two = large._replace(operations=(*large.operations, *put(0, 0, value=bytes(1_001)).operations))

    replies = node.send(b"clerk", put(session, 2, key=bytes(101)), two)

    assert [reply for _, reply in replies] == [
        ErrorResponse(session, 2, ErrorCode.TOO_LARGE, "one:1"),
        ErrorResponse(session, 4, ErrorCode.TOO_LARGE, "one:1"),
    ]
    assert node.log == []


def test_a_full_disk_refuses_writes_and_serves_reads(node):
    session = node.session()
    node.server.on_raft(DiskSpace(has_space=False))

    assert refusals(node.send(b"clerk", put(session, 1))) == [(ErrorCode.DISK_FULL, "one:1")]
    node.send(b"clerk", get(9, b"k"))
    assert node.confirm_reads(1) == [(b"clerk", ReadResponse(9, 1, 0, (None,)))]
    node.server.on_raft(DiskSpace(has_space=True))
    assert node.send(b"clerk", put(session, 1)) == []


@pytest.mark.parametrize(
    ("request_", "is_accepted"),
    [
        (delete("k"), True),
        (delete_range("k", "l"), True),
        (compact(1), True),
        (in_space("logs", delete("k")), True),
        (transaction([], [delete("k"), get_key("k")]), True),
        (transaction([], [delete("k"), put_key("l", "v")]), True),
        (transaction([], [put_key("l", "v", lease=7), grant(9)]), True),
        (transaction([], [put_key("l", "v", lease=7)], [put_key("k", "v")]), False),
        (put_key("k", "v", ttl=9), False),
        (in_space("logs", put_key("k", "v")), False),
        (create_space("logs"), False),
    ],
)
def test_a_full_disk_logs_only_writes_that_may_fit(node, request_, is_accepted):
    node.server.on_raft(DiskSpace(has_space=False))
    session = node.session()
    write = WriteRequest(session, 1, 1, (encode_operation(request_.command),))

    assert is_accepted != bool(refusals(node.send(b"clerk", write)))
    assert [proposal.fits_reserve for proposal in node.log] == [True] * is_accepted

    node.server.on_raft(DiskSpace(has_space=False, has_space_for_deletions=False))
    assert refusals(node.send(b"other", write)) == [(ErrorCode.DISK_FULL, "one:1")]


def test_a_full_disk_keeps_only_the_history_that_is_being_read(node):
    session = node.session()
    node.run(b"clerk", put(session, 1), put(session, 2))
    node.server.on_raft(DiskSpace(has_space=False))
    node.machine.retention.on_unfinished_scan(2)

    for wait_ms, is_compacted in (SCAN_IDLE_MS_MIN - 2_000, False), (4_000, True):
        advance(node, wait_ms)
        node.append()
        node.commit()
        assert (node.machine.compacted == node.machine.revision == 3) is is_compacted
    assert node.log == []


def test_hello_returns_the_leader_and_the_limits(follower):
    replies = follower.send(b"clerk", Hello(1, VERSION), Hello(2, VERSION + 1))

    assert replies[0][1] == Welcome(
        1, VERSION, "kvorum", 1, "two:2", 100, 1_000, SESSION_IDLE_MS // 2, nodes=3
    )
    assert replies[1][1] == ErrorResponse(0, 2, ErrorCode.BAD_VERSION, "two:2")


def test_status_requests_share_one_log_status(node):
    node.send(b"a", StatusRequest(1))
    node.send(b"b", StatusRequest(2))
    node.server.on_raft(LogStatus(SYSTEM_REGION, 9, 10, 4))

    replies = node.turn()

    assert [client for client, _ in replies] == [b"a", b"b"]
    response = Status(1, "kvorum", 1, "node1", "leader", 1, 3, 9, 0, 10, 4, 0, NODE_INFO.pid)
    assert replies[0][1] == response._replace(members=(("voter", 1), ("voter", 2), ("voter", 3)))


def test_listings_are_limited_and_served_over_several_turns(node):
    for number in range(QUEUED_MAX // 2 + 1):
        node.server.on_frame(b"page", encode(SamplesRequest(number)))
    first = node.turn()
    node.now_ms += 1
    second = node.turn()

    refused, *responses = [response for _, response in first]
    assert (refused.number, refused.code) == (QUEUED_MAX // 2, ErrorCode.OVERLOADED)
    assert [response.request_id for response in responses] == [*range(LISTINGS_PER_TURN)]
    assert [response.request_id for _, response in second] == [
        *range(LISTINGS_PER_TURN, 2 * LISTINGS_PER_TURN)
    ]
    assert node.server.timers.due_ms == node.now_ms + 1


def test_raft_views_are_limited_and_requested_one_at_a_time(node):
    requests = [RaftViewRequest(number, 0, 1) for number in range(QUEUED_MAX // 2 + 1)]
    for request in requests:
        node.server.on_frame(b"page", encode(request))
    first, _, ((_, refusal),) = node.server.turn(1_000)
    while_pending, _, _ = node.server.turn(2_000)
    node.server.on_raft(RaftView(0, 1, (), (), (), ()))
    second, _, (response,) = node.server.turn(3_000)

    assert (refusal.number, refusal.code) == (QUEUED_MAX // 2, ErrorCode.OVERLOADED)
    sent = [
        [each for each in messages if type(each) is RaftViewRequest]
        for messages in (first, while_pending, second)
    ]
    assert sent == [requests[:1], [], requests[1:2]]
    assert response == (b"page", RaftView(0, 1, (), (), (), ()))


def test_counters_include_those_of_raft(node):
    node.send(b"c", get(1, b"k", b"l", b"m", consistency=STALE))
    node.server.on_frame(b"d", b"no request")
    node.server.on_frame(b"a", encode(CountersRequest(1)))
    node.send(b"b", StatusRequest(2))
    node.server.on_raft(LogStatus(SYSTEM_REGION, 9, 10, 4, (("writes", 5),)))

    (_, response), (_, status) = node.turn()

    counted = dict(response.counters)
    assert (response.request_id, counted["reads"], counted["writes"]) == (1, 3, 5)
    assert (counted["sessions"], counted["revision"], counted["refused_bad_request"]) == (0, 1, 1)
    assert status.commit_index == 9


def test_a_health_response_has_the_same_counters(node):
    node.server.on_frame(b"a", encode(CountersRequest(1)))
    node.send(b"b", HealthRequest(2))
    node.server.on_raft(LogStatus(SYSTEM_REGION, 9, 10, 4, (("writes", 5),)))

    (_, counters), (_, health) = node.turn()

    assert health == HealthResponse(2, counters.counters, PlacementProblems())


MALFORMED = {
    "a field too many": (1, b"k", b"v", None, b"w"),
    "a read": (20, b"k", 0, None),
    "a heavy one beside others": (17, b"", b"", None),
    "a key that is text": (1, "k", b"v", None),
    "an empty key": (1, b"", b"v", None),
}


@pytest.mark.parametrize("name", MALFORMED)
def test_a_malformed_operation_does_not_enter_the_log(node, name):
    session = node.session()
    valid = put(session, 1).operations

    replies = node.send(b"clerk", WriteRequest(session, 1, 1, (*valid, MALFORMED[name])))

    assert refusals(replies) == [(ErrorCode.BAD_REQUEST, "one:1")]
    assert (node.server.bad_frames, node.log) == (1, [])


def test_a_malformed_frame_does_not_affect_other_requests(node):
    session = node.session()
    node.server.on_frame(b"clerk", encode(put(session, 1)))
    node.server.on_frame(b"stranger", b"\xc1")
    node.server.on_frame(b"clerk", encode(put(session, 2)))

    assert [client for client, _ in node.turn()] == [b"stranger"]
    assert node.server.bad_frames == 1
    node.append()
    assert [reply.through for _, reply in node.commit()] == [2]


def test_an_unknown_write_is_refused_by_its_sequence_number(node):
    session = node.session()
    (valid,) = put(session, 1).operations

    replies = node.send(b"clerk", WriteRequest(session, 1, 1, (valid, (99, b"k"))))

    assert replies == [(b"clerk", ErrorResponse(session, 2, ErrorCode.UNSUPPORTED, "one:1"))]
    assert node.log == []


def test_an_unknown_read_does_not_affect_the_other_reads(node):
    sent = get(7, b"k")
    unknown = (94, b"k"), (95, b"")
    node.send(b"clerk", sent._replace(operations=(*sent.operations, *unknown)))

    ((_, values),) = node.confirm_reads(0)
    assert values.values == (None, (ErrorCode.UNSUPPORTED, 0), (ErrorCode.UNSUPPORTED, 0))


def test_the_fields_of_an_unknown_read_in_a_transaction_are_never_interpreted(node):
    like_a_page = ((b"k", 0, 0, 0, 0, 0),) * 7
    transaction = 16, (), ((99, like_a_page),), ()
    node.send(b"clerk", get(7, b"k")._replace(operations=(transaction,)))

    ((_, response),) = node.confirm_reads(0)
    assert response.values == ((ErrorCode.UNSUPPORTED, 0),)


def test_a_write_above_the_feature_level_is_refused(monkeypatch):
    append = encode_operation(Append(Key(b"k"), Value(b"v")))
    newer = COMMANDS[append[0]]._replace(feature_level=FEATURE_LEVEL + 1)
    monkeypatch.setitem(COMMANDS, append[0], newer)
    node = Node()
    session = node.session()
    old = put(session, 4)

    replies = node.send(b"clerk", old._replace(operations=(*old.operations, append)))

    assert replies == [(b"clerk", ErrorResponse(session, 5, ErrorCode.UNSUPPORTED, "one:1"))]
    assert node.log == []
    assert node.send(b"clerk", old) == []
    for operation in (16, (), (append,), ()), (16, (), (), ((16, (), ((0,), append), ()),)):
        replies = node.send(b"clerk", WriteRequest(session, 5, 1, (operation,)))
        assert replies == [(b"clerk", ErrorResponse(session, 5, ErrorCode.UNSUPPORTED, "one:1"))]
    node.machine.feature_level = FEATURE_LEVEL + 1
    assert node.send(b"clerk", WriteRequest(session, 5, 1, (append,))) == []


def test_responses_to_open_session_carry_its_request_id(node):
    late = OpenSession(6, 2, before_ms=0)
    node.run(b"clerk", open_session(1, 1))
    node.now_ms += 5

    replies = node.run(b"clerk", open_session(5, 1), late)

    assert replies == [
        (b"clerk", SessionOpened(5, 1)),
        (b"clerk", ErrorResponse(0, 6, ErrorCode.SESSION_EXPIRED, "")),
    ]


def elapsed(node):
    """Return the elapsed time in each proposal."""
    return [decode_payload(message.payload, FEATURE_LEVEL).elapsed_ms for message in node.log]


def test_a_client_cannot_evict_other_sessions_by_opening_many(node):
    assert SESSION_OPENS_MAX * SESSION_IDLE_MS // 1000 < SESSIONS_MAX
    for number in range(SESSION_OPENS_MAX):
        assert node.run(b"greedy", open_session(number, number + 1))[0][1].session == number + 1

    assert refusals(node.send(b"greedy", open_session(7, 1000)))[0][0] == ErrorCode.OVERLOADED
    assert node.run(b"other", open_session(7, 1001))[0][1].session == 1001
    node.now_ms += 1000
    node.turn()
    assert node.run(b"greedy", open_session(8, 1000))[0][1].session == 1000


def test_only_time_spent_leading_and_running_is_logged():
    node = Node(FOLLOWER)
    node.now_ms = 10**9
    node.turn()
    node.now_ms += BATCH_MS
    node.turn()
    node.server.on_raft(LEADER)
    for passed_ms in (7, BATCH_MS, PAUSE_MS, PAUSE_MS + 1, 10**8):
        node.now_ms += passed_ms
        node.send(b"%d" % passed_ms, open_session(1, 1))

    assert elapsed(node) == [0, BATCH_MS, PAUSE_MS, 0, 0]


def advance(node, passed_ms, step_ms=PAUSE_MS):
    """Advance the clock without any requests."""
    for _ in range(passed_ms // step_ms):
        node.now_ms += step_ms
        assert node.turn() == []


def test_the_leader_logs_time_while_a_session_exists(node):
    node.session()
    due_ms = SESSION_IDLE_MS // CLOCK_UPDATES

    advance(node, due_ms - PAUSE_MS)
    assert node.log == []
    advance(node, 2 * due_ms)
    assert elapsed(node) == [due_ms]

    node.append()
    node.commit()
    assert len(node.log) == 1
    assert decode_payload(node.log[0].payload, FEATURE_LEVEL).requests == ()


def test_an_expired_lease_causes_one_entry(node):
    session = node.session()
    granting = encode_operation(grant(10).command)
    node.run(b"clerk", WriteRequest(session, 1, 1, (granting,)))
    advance(node, 10_000)
    assert elapsed(node) == [10_000]

    node.append()
    entries = len(node.log)
    advance(node, 10_000)
    assert len(node.log) == entries
    node.commit()

    assert len(node.machine.leases) == 0


def test_leases_do_not_expire_while_the_reserve_is_used_up(node):
    session = node.session()
    node.run(b"clerk", WriteRequest(session, 1, 1, (encode_operation(grant(10).command),)))
    node.server.on_raft(DiskSpace(has_space=False, has_space_for_deletions=False))
    advance(node, 60_000)
    node.server.on_raft(DiskSpace(has_space=True))
    advance(node, 9_000)
    assert node.log == []

    advance(node, 1_000)
    (proposal,) = node.log
    node.log.clear()
    node.server.on_raft(ProposalRefused(SYSTEM_REGION, proposal.number, ErrorCode.OVERLOADED))
    node.turn()
    node.now_ms += 10
    node.turn()

    assert elapsed(node) == [10_010]


def test_an_idle_cluster_stops_writing_once_its_sessions_expire(node):
    node.session()
    while len(node.machine.sessions):
        assert node.now_ms < 2 * SESSION_IDLE_MS
        advance(node, PAUSE_MS)
        node.append()
        node.commit()
    assert node.now_ms > SESSION_IDLE_MS

    advance(node, SESSION_IDLE_MS)

    assert node.log == []


def test_the_clock_does_not_advance_while_the_leader_is_paused(node):
    node.session()

    advance(node, 100 * SESSION_IDLE_MS, step_ms=SESSION_IDLE_MS)

    assert node.log == []


def test_only_a_leader_with_disk_space_logs_time(node):
    node.session()
    for change, undo in (
        (FOLLOWER, LEADER),
        (DiskSpace(has_space=False, has_space_for_deletions=False), DiskSpace(has_space=True)),
    ):
        node.server.on_raft(change)
        advance(node, SESSION_IDLE_MS)
        assert node.log == []
        node.server.on_raft(undo)


def test_late_proposal_results_are_ignored_after_losing_leadership(node):
    session = node.session()
    node.send(b"clerk", put(session, 1))
    node.server.on_raft(FOLLOWER)
    node.turn()

    node.server.on_raft(Proposed(SYSTEM_REGION, node.log[0].number, 3, 2))
    node.server.on_raft(ProposalRefused(SYSTEM_REGION, node.log[0].number, ErrorCode.NOT_LEADER))

    assert node.turn() == []


def test_an_unknown_read_context_is_a_bug(node):
    with pytest.raises(KeyError):
        node.server.on_raft(ReadIndexResponse(SYSTEM_REGION, 99, 1))


def messages_for_raft(node, *changes: Request[bool]):
    """Apply the requests and return the resulting messages for Raft."""
    session = node.session()
    node.turn()
    operations = tuple(encode_operation(request.command) for request in changes)
    node.send(b"clerk", WriteRequest(session, 1, 1, operations))
    node.append()
    entries = tuple(Entry(node.term, COMMAND, message.payload) for message in node.log)
    node.server.on_raft(Committed(SYSTEM_REGION, node.machine.applied_index + 1, entries))
    return node.server.turn(0).to_raft


def test_membership_changes_reach_raft_and_the_leader_hint(node):
    changes = [set_member(2, "node2", "new:2", "new:12"), remove_member(3), transfer_leadership(2)]

    assert messages_for_raft(node, *changes)[:2] == [
        TransferLeadership(SYSTEM_REGION, 2, "requested by an operator"),
        DesiredMembers(SYSTEM_REGION, ((2, "new:12"),), (3,)),
    ]

    node.server.on_raft(RoleChanged(SYSTEM_REGION, "follower", 2, 4))
    assert node.region.replica.leader_endpoint == "new:2"


@pytest.mark.parametrize("address", ["", "elsewhere", "tcp://two:2", "two:2\0", "two :2"])
def test_a_malformed_member_address_is_never_connected_to(node, address):
    assert DesiredMembers(SYSTEM_REGION, ((2, ""),), ()) in messages_for_raft(
        node, set_member(2, "node2", address, address)
    )

    ((_, response),) = node.send(b"clerk", MembersRequest(7))
    assert response.members[1] == (2, "voter", "node2", "two:2", address, "")


def test_the_member_list_combines_desired_and_actual_membership(node):
    session = node.session()
    changes = [
        set_member(2, "node2", "new:2", "new:12"),
        remove_member(3),
        set_member(4, "node4", "four:4", "four:14"),
        set_member(5, "node5", "five:5", "five:15", learner=True),
        remove_member(6),
    ]
    operations = tuple(encode_operation(request.command) for request in changes)
    node.run(b"clerk", WriteRequest(session, 1, 1, operations))

    ((_, response),) = node.send(b"clerk", MembersRequest(7))

    assert response.members == (
        (1, "voter", "", "one:1", "", ""),
        (2, "voter", "node2", "new:2", "new:12", ""),
        (3, "voter", "", "", "", ""),  # until its removal commits
        (4, "joining", "node4", "four:4", "four:14", ""),
        (5, "learner", "node5", "five:5", "five:15", ""),
        (6, "removed", "", "", "", ""),
    )


def test_the_config_does_not_name_a_member_that_has_yet_to_register():
    """Its gateway would take the name as registered, and the other nodes would never learn it."""
    node = Node(info=NODE_INFO._replace(names={1: "node1", 2: "node2"}))
    messages_for_raft(node, set_member(2, "", "", "two:12"))

    ((_, response),) = node.send(b"clerk", MembersRequest(7))

    assert [member.name for member in response.members] == ["node1", "", ""]


def test_a_removed_node_reports_that_in_its_status(node):
    session = node.session()
    operation = encode_operation(remove_member(1).command)
    node.run(b"clerk", WriteRequest(session, 1, 1, (operation,)))

    node.server.on_raft(RoleChanged(SYSTEM_REGION, "follower", 0, 4))

    node.server.on_frame(b"clerk", encode(StatusRequest(1)))
    node.server.on_raft(LogStatus(SYSTEM_REGION, 1, 1, 0, ()))
    replies = node.server.turn(0).replies
    assert "was removed" in replies[-1][1].reason
