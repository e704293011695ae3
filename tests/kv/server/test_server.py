"""kv/server/server.py: what is let in, what waits for what, and what is answered."""

import pytest

from kvorum.kv.client.op import (
    Request,
    compact,
    create_space,
    delete,
    delete_range,
    grant,
    in_space,
    lead,
    remove_member,
    set_learner,
    set_member,
)
from kvorum.kv.client.op import get as get_key
from kvorum.kv.client.op import put as put_key
from kvorum.kv.client.op import txn as transaction
from kvorum.kv.client.outcomes import Failed, rejected
from kvorum.kv.commands import FEATURE_LEVEL, SINCE
from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.put import Append
from kvorum.kv.region.host import Limits
from kvorum.kv.region.proposals import BATCH_MS_MAX
from kvorum.kv.region.region import PARKED_MAX, PARKED_MS_MAX
from kvorum.kv.server.admission import SESSION_OPENS_MAX
from kvorum.kv.server.server import (
    ANSWERED_MAX,
    BY_OPERATOR,
    QUESTIONS_MAX,
    STANDSTILL_MS,
    UNTOLD_BYTES_MAX,
    UNTOLD_MS_MAX,
)
from kvorum.kv.state.sessions import CLOCK_STEPS, SESSION_IDLE_MS, SESSIONS_MAX
from kvorum.messages.client import (
    STALE,
    VERSION,
    BatchResult,
    CountersRequest,
    ErrorResponse,
    Hello,
    MembersRequest,
    OpenSession,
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
    ABOUT,
    FOLLOWER,
    LEADER,
    LIMITS,
    Node,
    get,
    opening,
    put,
    refusals,
    values_of,
)

NOBODY_LEADS = RoleChanged(SYSTEM_REGION, "follower", 0, 3)


def test_a_write_is_answered_when_it_is_committed(node):
    """Mission row 7: not when it is proposed."""
    session = node.session()

    assert node.says(b"clerk", put(session, 1)) == []
    node.place()
    assert node.commit() == [(b"clerk", WriteResponse(session, 1, 2, (BatchResult(1, 2, ()),)))]
    assert values_of(node.store) == {b"k": b"v"}


def applied_told(node):
    """What Raft hears of at the end of this turn."""
    _, to_raft = node.server.turn(node.now_ms)
    return [message.applied_index for message in to_raft if isinstance(message, Applied)]


def test_raft_hears_now_and_then_of_what_is_applied(node):
    """A message with every write would be a part of every turn."""
    entry = Entry(3, NOOP, b"")
    node.server.on_local(Committed(SYSTEM_REGION, 1, (entry,)))
    assert applied_told(node) == []
    node.now_ms += UNTOLD_MS_MAX
    assert applied_told(node) == [1]

    node.server.on_local(Committed(SYSTEM_REGION, 2, (entry,)))
    node.server.on_frame(b"clerk", encode(get(1, b"k")))
    assert applied_told(node) == []
    node.now_ms += UNTOLD_MS_MAX
    assert applied_told(node) == [2]
    assert applied_told(node) == []


def test_raft_hears_at_once_when_much_is_applied(node):
    """It hands out no more than a bound before that."""
    node.server.on_local(Committed(SYSTEM_REGION, 1, (Entry(3, NOOP, bytes(UNTOLD_BYTES_MAX)),)))

    assert applied_told(node) == [1]


def test_a_follower_names_the_leader(follower):
    """Mission row 1: the clerk goes there."""
    assert refusals(follower.says(b"clerk", put(1, 1), opening(5, 1))) == [
        (ErrorCode.NOT_LEADER, "two:2"),
        (ErrorCode.NOT_LEADER, "two:2"),
    ]


def test_while_nobody_leads_a_clerk_hears_of_the_next_leader_at_once():
    """It finds a new leader within one round trip of its election."""
    node = Node(NOBODY_LEADS)
    assert node.says(b"clerk", put(1, 1)) == []

    node.server.on_raft(FOLLOWER)

    assert node.turn() == [(b"clerk", ErrorResponse(1, 1, ErrorCode.NOT_LEADER, "two:2"))]
    assert node.turn() == []


def test_while_nobody_leads_for_long_a_clerk_is_told_so():
    """Then it may look elsewhere: this node may be the one that is cut off."""
    node = Node(NOBODY_LEADS)
    node.says(b"clerk", put(1, 1))
    node.now_ms = PARKED_MS_MAX - 1
    assert node.turn() == []

    node.now_ms = PARKED_MS_MAX

    assert refusals(node.turn()) == [(ErrorCode.NOT_LEADER, "")]


def test_no_more_clerks_wait_for_a_leader_than_their_bound():
    """Beyond it they are told at once."""
    node = Node(NOBODY_LEADS)

    replies = node.says(b"clerk", *(put(1, number + 1) for number in range(PARKED_MAX + 1)))

    assert refusals(replies) == [(ErrorCode.NOT_LEADER, "")]


def test_a_node_that_loses_leadership_tells_its_clerks_to_retry(node):
    """Mission row 7: nobody knows what becomes of what was proposed; sessions make retries safe."""
    session = node.session()
    node.says(b"clerk", put(session, 1))
    node.place()
    node.now_ms += BATCH_MS_MAX
    node.says(b"clerk", put(session, 2))
    node.says(b"clerk", put(session, 3))

    node.server.on_local(FOLLOWER)

    never_proposed, *proposed = refusals(node.turn())
    assert never_proposed == (ErrorCode.NOT_LEADER, "two:2")
    assert proposed == [(ErrorCode.LEADERSHIP_LOST, "two:2")] * 2
    del node.log[1:]
    assert node.commit() == []  # applied, and answered no more
    assert values_of(node.store) == {b"k": b"v"}


def test_a_write_whose_entry_was_overwritten_is_told_to_retry(node):
    """Mission row 7: at its index lies another leader's entry."""
    session = node.session()
    node.says(b"clerk", put(session, 1))
    node.place()
    node.log[:] = [node.log[0]._replace(payload=encode_payload(Payload(FEATURE_LEVEL, 0, 0, ())))]

    replies = node.commit(term=4)

    assert refusals(replies) == [(ErrorCode.NOT_LEADER, "one:1")]
    assert values_of(node.store) == {}


def test_a_proposal_that_raft_refuses_was_not_executed(node):
    """C1: each refusal has its meaning for a clerk."""
    session = node.session()
    names = [
        ErrorCode.OVERLOADED,
        ErrorCode.DISK_FULL,
        ErrorCode.TOO_LARGE,
        ErrorCode.OVERLOADED,
        ErrorCode.NOT_LEADER,
    ]
    for number, _ in enumerate(names, 1):
        node.now_ms += BATCH_MS_MAX
        node.says(bytes([number]), put(session, number))

    for message, name in zip(node.log, names, strict=True):
        node.server.on_local(ProposalRefused(SYSTEM_REGION, message.number, name))

    assert [reason for reason, _ in refusals(node.turn())] == [
        ErrorCode.OVERLOADED,
        ErrorCode.DISK_FULL,
        ErrorCode.TOO_LARGE,
        ErrorCode.OVERLOADED,
        ErrorCode.NOT_LEADER,
    ]


def test_what_passes_a_limit_is_refused_before_the_log(node):
    """The refusal names the operation; nothing of its request was executed."""
    session = node.session()
    large = put(session, 3)
    two = large._replace(operations=(*large.operations, *put(0, 0, value=bytes(1_001)).operations))

    replies = node.says(b"clerk", put(session, 2, key=bytes(101)), two)

    assert [reply for _, reply in replies] == [
        ErrorResponse(session, 2, ErrorCode.TOO_LARGE, "one:1"),
        ErrorResponse(session, 4, ErrorCode.TOO_LARGE, "one:1"),
    ]
    assert node.log == []


def test_a_full_disk_refuses_changes_and_answers_reads(node):
    """O1: and when there is space again, writes work again."""
    session = node.session()
    node.server.on_local(DiskSpace(has_space=False))

    assert refusals(node.says(b"clerk", put(session, 1))) == [(ErrorCode.DISK_FULL, "one:1")]
    node.says(b"clerk", get(9, b"k"))
    assert node.answer_reads(1) == [(b"clerk", ReadResponse(9, 1, 0, (None,)))]
    node.server.on_local(DiskSpace(has_space=True))
    assert node.says(b"clerk", put(session, 1)) == []


@pytest.mark.parametrize(
    ("request_", "is_taken"),
    [
        (delete("k"), True),
        (delete_range("k"), True),
        (compact(1), True),
        (in_space("logs", delete("k")), True),
        (transaction([], [delete("k"), get_key("k")]), True),
        (transaction([], [delete("k")], [put_key("k", "v")]), False),
        (in_space("logs", put_key("k", "v")), False),
        (create_space("logs"), False),
    ],
)
def test_a_full_disk_takes_what_makes_room(node, request_, is_taken):
    """O1: also in a new session; but nothing at all when even the reserve is used up."""
    node.server.on_local(DiskSpace(has_space=False))
    session = node.session()
    write = WriteRequest(session, 1, 1, (encode_operation(request_.command),))

    assert is_taken != bool(refusals(node.says(b"clerk", write)))
    assert [proposal.fits_reserve for proposal in node.log] == [True] * is_taken

    node.server.on_local(DiskSpace(has_space=False, has_space_for_deletions=False))
    assert refusals(node.says(b"other", write)) == [(ErrorCode.DISK_FULL, "one:1")]


def test_a_full_disk_keeps_no_history(node):
    """O1: what was deleted would take its room for as long as the past can be read."""
    session = node.session()
    node.run(b"clerk", put(session, 1), put(session, 2))
    node.server.room.state_has_room = False
    assert node.turn() == []
    node.place()
    node.commit()
    assert node.machine.compacted == node.machine.revision == 3

    node.run(b"clerk", WriteRequest(session, 3, 3, (encode_operation(delete("k").command),)))
    node.place()
    node.commit()

    assert node.machine.compacted == node.machine.revision == 4
    assert node.log == []


def test_a_hello_is_welcomed_with_what_a_clerk_must_know(follower):
    """This node, the leader, and the limits; another version is refused."""
    replies = follower.says(b"clerk", Hello(1, VERSION), Hello(2, VERSION + 1))

    assert replies[0][1] == Welcome(
        1, VERSION, "kvorum", 1, "two:2", 100, 1_000, SESSION_IDLE_MS // 2
    )
    assert replies[1][1] == ErrorResponse(0, 2, ErrorCode.BAD_VERSION, "two:2")


def test_a_status_tells_how_the_node_is(node):
    """Raft is asked once for all clients that ask."""
    node.says(b"a", StatusRequest(1))
    node.says(b"b", StatusRequest(2))
    node.server.on_local(LogStatus(SYSTEM_REGION, 9, 10, 4))

    replies = node.turn()

    assert [client for client, _ in replies] == [b"a", b"b"]
    told = Status(1, "kvorum", 1, "node1", "leader", 1, 3, 9, 0, 10, 4, 0, ABOUT.pid)
    assert replies[0][1] == told._replace(members=(("voter", 1), ("voter", 2), ("voter", 3)))


def test_long_answers_take_several_turns(node):
    """K6: 2,000 questions of ten bytes held up all other clients for 2 s."""
    for number in range(QUESTIONS_MAX + 1):
        node.server.on_frame(b"page", encode(SamplesRequest(number)))
    first, second = node.turn(), node.turn()

    refused, *answers = [answer for _, answer in first]
    assert (refused.number, refused.reason) == (QUESTIONS_MAX, ErrorCode.OVERLOADED)
    assert [answer.request_id for answer in answers] == [*range(ANSWERED_MAX)]
    assert [answer.request_id for _, answer in second] == [*range(ANSWERED_MAX, 2 * ANSWERED_MAX)]
    assert node.server.is_delayed


def test_web_pages_leave_raft_its_time(node):
    """O4: an answer takes 2 ms; 20 kB of questions in one turn held up all heartbeats."""
    questions = [RaftViewRequest(number, 0, 1) for number in range(QUESTIONS_MAX + 1)]
    for question in questions:
        node.server.on_frame(b"page", encode(question))
    ((_, refusal),), first = node.server.turn(1_000)
    _, nothing = node.server.turn(2_000)
    node.server.on_local(RaftView(0, 1, (), (), (), ()))
    (answer,), second = node.server.turn(3_000)

    assert (refusal.number, refusal.reason) == (QUESTIONS_MAX, ErrorCode.OVERLOADED)
    asked = [
        [each for each in some if type(each) is RaftViewRequest]
        for some in (first, nothing, second)
    ]
    assert asked == [questions[:1], [], questions[1:2]]
    assert answer == (b"page", RaftView(0, 1, (), (), (), ()))


def test_what_was_counted_is_told_with_what_raft_counted(node):
    """One question to Raft serves all clients that ask for one or the other."""
    node.says(b"c", get(1, b"k", b"l", b"m", level=STALE))
    node.server.on_frame(b"d", b"no request")
    node.server.on_frame(b"a", encode(CountersRequest(1)))
    node.says(b"b", StatusRequest(2))
    node.server.on_local(LogStatus(SYSTEM_REGION, 9, 10, 4, (("writes", 5),)))

    (_, told), (_, status) = node.turn()

    counted = dict(told.counted)
    assert (told.request_id, counted["reads"], counted["writes"]) == (1, 3, 5)
    assert (counted["sessions"], counted["revision"], counted["refused_bad_request"]) == (0, 1, 1)
    assert status.commit_index == 9


NO_OPERATIONS = {
    "a field too many": (1, b"k", b"v", b"w"),
    "a read": (64, b"k", 0),
    "a heavy one beside others": (33, (), (), ()),
    "a key that is text": (1, "k", b"v"),
    "an empty key": (1, b"", b"v"),
}


@pytest.mark.parametrize("name", NO_OPERATIONS)
def test_what_is_no_operation_is_not_let_into_the_log(node, name):
    """C5, K5: there it would stop every node."""
    session = node.session()
    good = put(session, 1).operations

    replies = node.says(b"clerk", WriteRequest(session, 1, 1, (*good, NO_OPERATIONS[name])))

    assert refusals(replies) == [(ErrorCode.BAD_REQUEST, "one:1")]
    assert (node.server.bad_frames, node.log) == (1, [])


def test_nonsense_is_counted_and_refused_alone(node):
    """C5: never a crash, nothing is kept of it, and requests beside it are executed."""
    session = node.session()
    node.server.on_frame(b"clerk", encode(put(session, 1)))
    node.server.on_frame(b"stranger", b"\xc1")
    node.server.on_frame(b"clerk", encode(put(session, 2)))

    assert [client for client, _ in node.turn()] == [b"stranger"]
    assert node.server.bad_frames == 1
    node.place()
    assert [reply.through for _, reply in node.commit()] == [2]


def test_an_operation_of_a_later_version_is_refused_alone(node):
    """Else its clerk would take this node for silent, and all its writes would wait."""
    session = node.session()
    (good,) = put(session, 1).operations

    replies = node.says(b"clerk", WriteRequest(session, 1, 1, (good, (30, b"k"))))

    assert replies == [(b"clerk", ErrorResponse(session, 2, ErrorCode.UNSUPPORTED, "one:1"))]
    assert node.log == []


def test_a_read_of_a_later_version_is_refused_alone(node):
    """The clerk is told that this node is older, and the reads beside it are answered."""
    asked = get(7, b"k")
    unknown = (80, b"k"), (95, b"", (80, b"k"))
    node.says(b"clerk", asked._replace(operations=(*asked.operations, *unknown)))

    ((_, values),) = node.answer_reads(0)
    assert values.values == (None, (ErrorCode.UNSUPPORTED, 0), (ErrorCode.UNSUPPORTED, 0))
    assert rejected(*values.values[1]) == Failed(ErrorCode.UNSUPPORTED)


def test_a_leader_refuses_an_operation_above_the_clusters_level(node, monkeypatch):
    """K5: a node that does not know it would stop; what all nodes know is let in."""
    session = node.session()
    append = encode_operation(Append(Key(b"k"), Value(b"v")))
    monkeypatch.setitem(SINCE, append[0], FEATURE_LEVEL + 1)
    old = put(session, 4)

    replies = node.says(b"clerk", old._replace(operations=(*old.operations, append)))

    assert replies == [(b"clerk", ErrorResponse(session, 5, ErrorCode.UNSUPPORTED, "one:1"))]
    assert node.log == []
    assert node.says(b"clerk", old) == []
    for whole in (33, (), (append,), ()), (33, (), (), ((33, (), ((0,), append), ()),)):
        replies = node.says(b"clerk", WriteRequest(session, 5, 1, (whole,)))
        assert replies == [(b"clerk", ErrorResponse(session, 5, ErrorCode.UNSUPPORTED, "one:1"))]
    node.machine.level = FEATURE_LEVEL + 1
    assert node.says(b"clerk", WriteRequest(session, 5, 1, (append,))) == []


def test_the_answer_about_a_session_names_its_request(node):
    """The log does not know the number that the clerk gave it."""
    late = OpenSession(6, 2, before_ms=0)
    node.run(b"clerk", opening(1, 1))
    node.now_ms += 5

    replies = node.run(b"clerk", opening(5, 1), late)

    assert replies == [
        (b"clerk", SessionOpened(5, 1)),
        (b"clerk", ErrorResponse(0, 6, ErrorCode.SESSION_EXPIRED, "")),
    ]


def elapsed(node):
    """The time that each proposal writes into the log."""
    return [decode_payload(message.payload, FEATURE_LEVEL).elapsed_ms for message in node.log]


def test_a_client_cannot_end_the_sessions_of_others_by_opening_many(node):
    """At most as many in an hour as there may be in all; idle ones have expired by then."""
    assert SESSION_OPENS_MAX * SESSION_IDLE_MS // 1000 < SESSIONS_MAX
    for number in range(SESSION_OPENS_MAX):
        assert node.run(b"greedy", opening(number, number + 1))[0][1].session == number + 1

    assert refusals(node.says(b"greedy", opening(7, 1000)))[0][0] == ErrorCode.OVERLOADED
    assert node.run(b"other", opening(7, 1001))[0][1].session == 1001
    node.now_ms += 1000
    node.turn()
    assert node.run(b"greedy", opening(8, 1000))[0][1].session == 1000


def test_time_in_the_log_is_what_passed_while_leading():
    """S4: a new leader begins at none, and time in which it stood still ends no session."""
    node = Node(FOLLOWER)
    node.now_ms = 10**9
    node.turn()
    node.now_ms += BATCH_MS_MAX
    node.turn()
    node.server.on_raft(LEADER)
    for passed_ms in (0, BATCH_MS_MAX, STANDSTILL_MS, STANDSTILL_MS + 1, 10**8):
        node.now_ms += passed_ms
        node.says(b"%d" % passed_ms, opening(1, 1))

    assert elapsed(node) == [0, BATCH_MS_MAX, STANDSTILL_MS, 0, 0]


def pass_time(node, passed_ms, step_ms=STANDSTILL_MS):
    """So much time passes, and nobody asks for anything."""
    for _ in range(passed_ms // step_ms):
        node.now_ms += step_ms
        assert node.turn() == []


def test_time_is_written_into_the_log_while_a_session_waits_for_it(node):
    """K4: also when nobody writes; one entry at a time, now and then."""
    node.session()
    due_ms = SESSION_IDLE_MS // CLOCK_STEPS

    pass_time(node, due_ms - STANDSTILL_MS)
    assert node.log == []
    pass_time(node, 2 * due_ms)
    assert elapsed(node) == [due_ms]

    node.place()
    node.commit()
    assert len(node.log) == 1
    assert decode_payload(node.log[0].payload, FEATURE_LEVEL).requests == ()


def test_a_lease_that_is_due_ends_with_one_entry(node):
    """S4: while that is on its way there is no use for another one."""
    session = node.session()
    granting = encode_operation(grant(10).command)
    node.run(b"clerk", WriteRequest(session, 1, 1, (granting,)))
    pass_time(node, 10_000)
    assert elapsed(node) == [10_000]

    node.place()
    entries = len(node.log)
    pass_time(node, 10_000)
    assert len(node.log) == entries
    node.commit()

    assert len(node.machine.leases) == 0


def test_the_time_of_a_full_disk_ends_no_lease(node):
    """S4: nobody could renew one meanwhile; and what Raft refuses brings no time into the log."""
    session = node.session()
    node.run(b"clerk", WriteRequest(session, 1, 1, (encode_operation(grant(10).command),)))
    node.server.on_local(DiskSpace(has_space=False))
    pass_time(node, 60_000)
    node.server.on_local(DiskSpace(has_space=True))
    pass_time(node, 9_000)
    assert node.log == []

    pass_time(node, 1_000)
    (proposal,) = node.log
    node.log.clear()
    node.server.on_local(ProposalRefused(SYSTEM_REGION, proposal.number, ErrorCode.OVERLOADED))
    node.turn()

    assert elapsed(node) == [10_000]


def test_an_idle_cluster_comes_to_rest(node):
    """K4: its sessions expire in their time, and then there is nothing to write any more."""
    node.session()
    while len(node.machine.sessions):
        assert node.now_ms < 2 * SESSION_IDLE_MS
        pass_time(node, STANDSTILL_MS)
        node.place()
        node.commit()
    assert node.now_ms > SESSION_IDLE_MS

    pass_time(node, SESSION_IDLE_MS)

    assert node.log == []


def test_time_does_not_pass_while_the_leader_stands_still(node):
    """S4: a pause of days must not end sessions, whose clerks could not reach anybody."""
    node.session()

    pass_time(node, 100 * SESSION_IDLE_MS, step_ms=SESSION_IDLE_MS)

    assert node.log == []


def test_only_a_leader_that_has_space_writes_the_time(node):
    """O1: nobody else may write, and a full disk must not be filled with it."""
    node.session()
    for change, back in (
        (FOLLOWER, LEADER),
        (DiskSpace(has_space=False), DiskSpace(has_space=True)),
    ):
        node.server.on_local(change)
        pass_time(node, SESSION_IDLE_MS)
        assert node.log == []
        node.server.on_local(back)


def test_a_proposal_placed_after_leadership_was_lost_is_of_no_interest(node):
    """Its clerks were told to retry already."""
    session = node.session()
    node.says(b"clerk", put(session, 1))
    node.server.on_local(FOLLOWER)
    node.turn()

    node.server.on_local(Proposed(SYSTEM_REGION, node.log[0].number, 3, 2))
    node.server.on_local(ProposalRefused(SYSTEM_REGION, node.log[0].number, ErrorCode.NOT_LEADER))

    assert node.turn() == []
    assert isinstance(LIMITS, Limits)


def test_an_unknown_context_is_our_bug(node):
    """Raft answers what it was asked, once."""
    try:
        node.server.on_local(ReadIndexResponse(SYSTEM_REGION, 99, 1))
    except KeyError:
        return
    raise AssertionError


def told_to_raft(node, *wanted: Request[bool]):
    """What Raft hears when these are applied."""
    session = node.session()
    node.turn()
    operations = tuple(encode_operation(request.command) for request in wanted)
    node.says(b"clerk", WriteRequest(session, 1, 1, operations))
    node.place()
    entries = tuple(Entry(node.term, COMMAND, message.payload) for message in node.log)
    node.server.on_local(Committed(SYSTEM_REGION, node.machine.applied_index + 1, entries))
    return node.server.turn(0).to_raft


def test_raft_hears_of_the_members_that_are_wanted(node):
    """Also a clerk: it finds the leader, wherever that is."""
    wanted = [set_member(2, "node2", "new:2", "new:12"), remove_member(3), lead(2)]

    assert told_to_raft(node, *wanted)[:2] == [
        TransferLeadership(SYSTEM_REGION, 2, BY_OPERATOR),
        DesiredMembers(SYSTEM_REGION, ((2, "new:12"),), (3,)),
    ]

    node.server.on_local(RoleChanged(SYSTEM_REGION, "follower", 2, 4))
    assert node.server.leader_endpoint == "new:2"


@pytest.mark.parametrize("nonsense", ["", "elsewhere", "tcp://two:2", "two:2\0", "two :2"])
def test_a_member_is_not_looked_for_where_nothing_can_be(node, nonsense):
    """Any client may write an address, and one that no socket takes would end each node."""
    assert DesiredMembers(SYSTEM_REGION, ((2, ""),), ()) in told_to_raft(
        node, set_member(2, "node2", nonsense, nonsense)
    )

    ((_, told),) = node.says(b"clerk", MembersRequest(7))
    assert told.members[1] == (2, "voter", "node2", "two:2", nonsense)


def test_a_node_lists_the_members(node):
    """What Raft knows and what an operator wants; founders that never moved have no address."""
    session = node.session()
    wanted = [
        set_member(2, "node2", "new:2", "new:12"),
        remove_member(3),
        set_member(4, "node4", "four:4", "four:14"),
        set_learner(5, "node5", "five:5", "five:15"),
        remove_member(6),
    ]
    operations = tuple(encode_operation(request.command) for request in wanted)
    node.run(b"clerk", WriteRequest(session, 1, 1, operations))

    ((_, told),) = node.says(b"clerk", MembersRequest(7))

    assert told.members == (
        (1, "voter", "", "one:1", ""),
        (2, "voter", "node2", "new:2", "new:12"),
        (3, "voter", "", "", ""),  # until the others can do without it
        (4, "joining", "node4", "four:4", "four:14"),
        (5, "learner", "node5", "five:5", "five:15"),
        (6, "removed", "", "", ""),
    )


def test_a_node_that_was_removed_says_so(node):
    """It goes on: the others may still need it."""
    session = node.session()
    operation = encode_operation(remove_member(1).command)
    node.run(b"clerk", WriteRequest(session, 1, 1, (operation,)))

    node.server.on_local(RoleChanged(SYSTEM_REGION, "follower", 0, 4))

    node.server.on_frame(b"clerk", encode(StatusRequest(1)))
    node.server.on_local(LogStatus(SYSTEM_REGION, 1, 1, 0, ()))
    replies = node.server.turn(0).replies
    assert "was removed" in replies[-1][1].reason
