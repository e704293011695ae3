"""kv/state/machine.py: what entries mean, the same on every server, and each write once."""

from random import Random

import msgpack
import pytest

from kvorum.kv.client.dialogues import Pages
from kvorum.kv.client.op import (
    Request,
    compact,
    count_page,
    increment,
    page,
    remove_member,
    set_member,
)
from kvorum.kv.client.op import txn as transaction
from kvorum.kv.commands import FEATURE_LEVEL, encode
from kvorum.kv.commands.command import Bound, Key, Noop, Rejected
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Put
from kvorum.kv.commands.scan import Scan
from kvorum.kv.state import work
from kvorum.kv.state.leases import Leases
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.client import (
    VALUE_BYTES_LIMIT,
    BatchResult,
    ErrorResponse,
    Result,
    WriteResponse,
)
from kvorum.messages.codec import MEMBERS_MAX, CodecError, encode_membership
from kvorum.messages.errors import ErrorCode
from kvorum.messages.hello import NODE_ID_MAX
from kvorum.messages.meta import Meta, encode_meta
from kvorum.messages.payload import (
    Payload,
    SessionOpen,
    SessionWrite,
    UnsupportedFeatureLevel,
    encode_payload,
)
from kvorum.messages.peer import COMMAND, MEMBERSHIP, NOOP, Entry, Membership, Snapshot
from tests.kv.conftest import stores_of, values_of
from tests.kv.state.conftest import EARLY, FIRST, append, apply, put, write

LONGEST = bytes(VALUE_BYTES_LIMIT)


def test_operations_are_executed_in_their_order(machine):
    """And the answer tells up to which one, and the revision that the store has now."""
    commands = [append(b"a"), append(b"b"), put(b"x", b"l"), put(b"y", b"l")]

    (answer,) = apply(machine, write(1, *commands))

    assert values_of(machine.store) == {b"k": b"ab", b"l": b"y"}
    assert answer == WriteResponse(7, 4, 5, (BatchResult(4, 5, ()),))


def test_each_operation_that_changes_something_makes_one_revision(machine):
    """Sessions, time and what changes nothing make none."""
    apply(machine, write(1, put(LONGEST), put(b"v", b"l")))
    apply(machine, SessionOpen(8, EARLY), elapsed_ms=5)

    (answer,) = apply(machine, write(3, Noop(), append(b"x"), put(b"w", b"l"), below=3))

    assert [result.revision for result in answer.executed[0].results] == [3, 3, 4]
    assert machine.revision == answer.executed[0].revision == 4


def test_a_repeated_write_is_answered_and_not_executed_again(machine):
    """Mission row 3, C2: exactly once, also for a request that overlaps what was executed."""
    (first,) = apply(machine, write(1, append(b"a"), append(b"b")))
    apply(machine, write(1, put(b"other"), session=8), SessionOpen(8, EARLY))

    (again,) = apply(machine, write(1, append(b"a")))
    (overlapping,) = apply(machine, write(2, append(b"b"), append(b"c")))

    assert again == first
    assert overlapping == WriteResponse(7, 3, 4, (*first.executed, BatchResult(3, 4, ())))
    assert machine.store.get(b"k") == b"abc"


def test_a_repeated_write_gets_the_result_of_its_one_execution(machine):
    """Though it would have another one now: the value has become short meanwhile."""
    apply(machine, write(1, put(LONGEST)))
    (rejected,) = apply(machine, write(2, append(b"x"), below=2))
    apply(machine, SessionOpen(8, EARLY), write(1, put(b"short"), session=8))

    (again,) = apply(machine, write(2, append(b"x"), below=2))

    assert again.executed == rejected.executed
    assert again.executed[0].results == (Result(2, ErrorCode.TOO_LARGE, VALUE_BYTES_LIMIT),)
    assert machine.store.get(b"k") == b"short"


def test_a_write_that_runs_ahead_is_not_executed(machine):
    """Writes of a session take effect in their order, so a lost request holds up the next."""
    (answer,) = apply(machine, write(2, put(b"v")))

    assert answer == ErrorResponse(7, 1, ErrorCode.OUT_OF_ORDER, "")
    assert values_of(machine.store) == {}


@pytest.mark.parametrize("guessed", [1, 6, 8])
def test_without_its_number_nobody_writes_in_a_session(machine, guessed):
    """C2, K3: nor is anything executed whose session is gone, as nobody knows whether it was."""
    (answer,) = apply(machine, write(1, put(b"v"), session=guessed))

    assert answer == ErrorResponse(guessed, 1, ErrorCode.SESSION_EXPIRED, "")
    assert values_of(machine.store) == {}


def test_an_operation_that_is_rejected_changes_nothing_and_says_so(machine):
    """Its neighbours are executed."""
    apply(machine, write(1, put(LONGEST)))

    (answer,) = apply(machine, write(2, append(b"x"), Noop(), put(b"v", b"l"), below=2))

    assert answer.executed[0].results == (
        Result(2, ErrorCode.TOO_LARGE, VALUE_BYTES_LIMIT),
        Result(2, ErrorCode.OK, None),
        Result(3, ErrorCode.OK, None),
    )
    assert values_of(machine.store) == {b"k": LONGEST, b"l": b"v"}
    assert answer.through == 4


def test_the_members_have_a_bound(machine):
    """O3: each node connects to all of them, and any client of an open cluster may add one."""
    added = [set_member(node, "n", "a:1", "a:2") for node in range(1, MEMBERS_MAX + 2)]
    others = set_member(1, "moved", "b:1", "b:2"), remove_member(NODE_ID_MAX + 1)

    (answer,) = apply(machine, write(1, *[request.command for request in (*added, *others)]))

    reasons = [result.reason for result in answer.executed[0].results]
    assert reasons == [ErrorCode.OK] * MEMBERS_MAX + [
        ErrorCode.TOO_LARGE,
        ErrorCode.OK,
        ErrorCode.TOO_LARGE,
    ]
    assert len(machine.members) == MEMBERS_MAX


def test_what_an_operation_changed_before_it_was_rejected_is_taken_back(machine, monkeypatch):
    """No revision has half of an operation."""

    def half_done(_, keys):
        keys.put(b"k", b"half")
        keys.put(b"new", b"half")
        raise Rejected(ErrorCode.TOO_LARGE, 1)

    apply(machine, write(1, put(b"whole")))
    monkeypatch.setattr(Put, "apply", half_done)

    (answer,) = apply(machine, write(2, put(b"v"), below=2))

    assert answer.executed[0].results == (Result(2, ErrorCode.TOO_LARGE, 1),)
    assert values_of(machine.store) == {b"k": b"whole"}
    assert machine.revision == 2


def test_results_are_kept_until_they_are_acknowledged(machine):
    """A clerk that did not hear the answer gets it again; one that did lets us forget it."""
    apply(machine, write(1, put(b"a"), put(b"b")))
    apply(machine, write(3, put(b"c")))

    (in_part,) = apply(machine, write(4, put(b"d"), below=2))
    (all_but_last,) = apply(machine, write(4, put(b"d"), below=4))
    (nothing_left,) = apply(machine, write(5, below=5))

    assert [executed.last_sequence for executed in in_part.executed] == [2, 3, 4]
    assert [executed.last_sequence for executed in all_but_last.executed] == [4]
    assert nothing_left == WriteResponse(7, 4, 5, ())
    assert machine.sessions.result_bytes == 0


def test_a_membership_is_remembered_with_the_state(machine):
    """D3: it goes to disk with the keys of the same index."""
    later = Membership((1, 2), (), (3,))

    machine.apply(2, Entry(4, MEMBERSHIP, encode_membership(later)))
    machine.apply(3, Entry(5, NOOP, b""))

    assert machine.applied == Snapshot(3, 5, later)
    assert machine.membership == later


def test_entries_are_applied_once_and_in_order(machine):
    """An index that is not the next is our bug."""
    for index in (1, 3):
        with pytest.raises(AssertionError):
            machine.apply(index, Entry(1, NOOP, b""))


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x05", b"\x93\x01\x00\x91\x05"])
def test_an_entry_that_no_leader_makes_stops_the_node(machine, payload):
    """S3, K5: to pass over it might leave this node with another state than all others."""
    with pytest.raises(CodecError):
        machine.apply(2, Entry(1, COMMAND, payload))


def test_an_entry_of_a_later_level_stops_the_node(machine):
    """K5: it may hold what this program would execute in another way."""
    payload = encode_payload(Payload(FEATURE_LEVEL + 1, 0, 0, (write(1, put(b"v")),)))

    with pytest.raises(
        UnsupportedFeatureLevel,
        match=f"needs feature level {FEATURE_LEVEL + 1}, and this program knows",
    ):
        machine.apply(2, Entry(1, COMMAND, payload))
    assert values_of(machine.store) == {}


def test_an_unknown_operation_stops_the_node(machine):
    """K5: to leave it out would make another state, and another revision, of it."""
    for unknown in ((30, b"k"), (33, (), ((30, b"k"),), ())):
        with pytest.raises(
            UnsupportedFeatureLevel, match="operation 30, which this program does not know"
        ):
            apply(machine, SessionWrite(7, 1, 1, (unknown,)))


def test_a_state_of_a_later_level_is_not_loaded():
    """It may have come as a snapshot from a node that was upgraded."""
    later = encode_meta(
        Meta(FEATURE_LEVEL + 1, 1, 0, 0, (b"", b""), (), Leases().dump(), {}, (0, 0, ()))
    )

    with pytest.raises(UnsupportedFeatureLevel, match="the state needs feature level"):
        StateMachine(stores_of(), FIRST, later)


def test_an_empty_store_is_at_revision_1(machine):
    """As in etcd, so that 0 can mean: now."""
    assert (machine.revision, machine.compacted) == (1, 0)


def test_a_rejected_operation_takes_back_what_it_has_forgotten(machine):
    """A transaction of which half was done would be seen by those who read the past."""
    apply(machine, write(1, put(b"a"), put(b"b")))
    forgets = transaction(then=[compact(3), increment("k")])

    (answer,) = apply(machine, write(3, forgets.command, below=3))

    assert answer.executed[0].results == (Result(3, ErrorCode.NOT_A_NUMBER, 0),)
    assert machine.compacted == 0
    assert machine.execute(encode(Get(Key(b"k"), 2))) == b"a"


def test_the_past_can_be_read_until_the_log_says_that_it_is_forgotten(machine):
    """An entry may say so without any request; an earlier revision in a later entry is nothing."""
    apply(machine, write(1, put(b"a"), put(b"b"), put(b"c")))
    past = [encode(Get(Key(b"k"), revision)) for revision in (2, 3, 4)]
    assert [machine.execute(read) for read in past] == [b"a", b"b", b"c"]

    apply(machine, compact=3)
    apply(machine, compact=2)

    assert machine.compacted == 3
    assert [machine.execute(read) for read in past[1:]] == [b"b", b"c"]
    assert rejection(machine, past[0]) == (ErrorCode.COMPACTED, 3)


def test_the_future_cannot_be_read(machine):
    """Not even the next revision, which a write is about to make."""
    apply(machine, write(1, put(b"a")))

    for read in (Get(Key(b"k"), 3), Scan(Bound(b""), Bound(b""), 3, 1, 0)):
        assert rejection(machine, encode(read)) == (ErrorCode.FUTURE_REVISION, 2)


def test_a_transaction_that_is_sent_again_gets_its_results_again(machine):
    """What it has read then, though the keys are others now; until they are acknowledged."""
    apply(machine, write(1, put(b"then")))
    reads = transaction(then=[Request(Get(Key(b"k"))), Request(append(b"!"))]).command
    (first,) = apply(machine, write(2, reads, below=2))
    apply(machine, SessionOpen(8, EARLY), write(1, put(b"now"), session=8))

    (again,) = apply(machine, write(2, reads, below=2))

    assert first.executed[0].results == (Result(3, ErrorCode.OK, (True, (b"then", 3))),)
    assert again.executed == first.executed
    (acknowledged,) = apply(machine, write(3, below=3))
    assert acknowledged.executed == ()


def rejection(machine, operation):
    """Why a read is not possible."""
    with pytest.raises(Rejected) as rejected:
        machine.execute(operation)
    return rejected.value.code, rejected.value.limit


@pytest.mark.parametrize("seed", range(20))
def test_a_machine_that_was_saved_and_loaded_goes_on_the_same(seed):
    """S1, S7: state, sessions, clock, revision and answers are those of one never stopped."""
    random = Random(seed)
    stores = [stores_of({b"full": LONGEST}) for _ in range(2)]
    steady, moved = (StateMachine(store, FIRST, b"") for store in stores)
    for _ in range(60):
        if random.random() < 0.2:
            moved = StateMachine(stores[1], moved.applied, moved.meta())
        requests = [drawn(random) for _ in range(random.randint(0, 3))]
        elapsed_ms = random.choice([0, 5, 60_000, 1_800_000])
        answers = [apply(found, *requests, elapsed_ms=elapsed_ms) for found in (steady, moved)]
        assert answers[0] == answers[1]

    assert list(stores[0][0].scan(b"", None)) == list(stores[1][0].scan(b"", None))
    assert steady.meta() == moved.meta()
    assert steady.sessions.result_bytes == moved.sessions.result_bytes
    assert msgpack.unpackb(moved.meta())[:2] == [FEATURE_LEVEL, moved.revision]


def drawn(random):
    """A request of any kind that may lie in the log, often repeated or out of order."""
    if random.random() < 0.2:
        return SessionOpen(random.randint(1, 3), random.choice([0, EARLY]))
    commands = [
        random.choice([put(value), append(value), append(value, b"full"), Noop()])
        for value in (bytes(random.randint(0, 3)) for _ in range(random.randint(1, 4)))
    ]
    first = random.randint(1, 12)
    return write(first, *commands, session=random.randint(1, 4), below=random.randint(1, first))


@pytest.mark.parametrize("reverse", [False, True])
def test_a_read_of_the_past_ends_its_page_among_later_keys(machine, monkeypatch, reverse):
    """K6: a million keys that came later held up the node. A write cannot count them alike."""
    monkeypatch.setattr(work, "PASSED_KEYS_MAX", 3)
    apply(machine, write(1, *(put(b"", bytes([key])) for key in b"azbcdefgh")))
    pages, found = Pages(revision=3, reverse=reverse), []

    while request := pages.next():
        answer = request.returns(machine.execute(encode(request.command)))
        found.append([item.key for item in pages.take(answer)])

    assert found == [[b"a"], [], [b"z"]][:: -1 if reverse else 1]
    assert machine.execute(encode(count_page(revision=3).command)) == (3, b"e", 1)
    whole = transaction(then=[page(revision=3)])
    (wrote,) = apply(machine, write(10, whole.command, below=10))
    assert whole.returns(wrote.executed[0].results[0].value).results[0].rest is None
