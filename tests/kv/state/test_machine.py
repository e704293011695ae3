"""The apply loop: ordering, deduplication, rollback and determinism."""

from random import Random

import pytest

from kvorum.client.errors import make_error
from kvorum.kv.clerk.op import Request, count, increment, page
from kvorum.kv.clerk.op import txn as transaction
from kvorum.kv.clerk.op.admin import compact, remove_member, set_member
from kvorum.kv.clerk.op.pagination import Paginator
from kvorum.kv.clerk.outcomes import Failed
from kvorum.kv.commands import FEATURE_LEVEL, decode_result, encode
from kvorum.kv.commands.alarms import SetAlarm
from kvorum.kv.commands.command import Bound, Key, Name, Rejected, Signed, Value
from kvorum.kv.commands.compact import Compact, RaiseRevision
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.leases import Grant, Renew, Revoke
from kvorum.kv.commands.members import MoveLeader, RemoveMember
from kvorum.kv.commands.noop import Noop
from kvorum.kv.commands.put import Append, PutWithOptions
from kvorum.kv.commands.scan import Scan
from kvorum.kv.commands.spaces import CreateSpace, DropSpace
from kvorum.kv.commands.transaction import Transaction
from kvorum.kv.commands.ttl import Expire
from kvorum.kv.commands.validate import SizeLimits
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
from kvorum.messages.meta import CORRUPT, decode_meta, encode_meta
from kvorum.messages.payload import (
    Payload,
    SessionOpen,
    SessionWrite,
    UnsupportedFeatureLevel,
    encode_payload,
)
from kvorum.messages.peer import COMMAND, MEMBERSHIP, NOOP, Entry, Membership, Snapshot
from kvorum.sim.nodes.store import TINY_LAYOUT
from tests.kv.conftest import make_keyspaces, rows_of, values_of
from tests.kv.state.conftest import FAR_FUTURE, INITIAL, append, apply, execute, put, read, write

LONGEST = bytes(VALUE_BYTES_LIMIT)


def test_operations_execute_in_order(machine):
    commands = [append(b"a"), append(b"b"), put(b"x", b"l"), put(b"y", b"l")]

    (response,) = apply(machine, write(1, *commands))

    assert values_of(machine.keyspaces[0]) == {b"k": b"ab", b"l": b"y"}
    assert response == WriteResponse(7, 4, 5, (BatchResult(4, 5, ()),))


def test_only_operations_that_change_keys_create_a_revision(machine):
    apply(machine, write(1, put(LONGEST), put(b"v", b"l")))
    apply(machine, SessionOpen(8, FAR_FUTURE), elapsed_ms=5)

    (response,) = apply(
        machine, write(3, Noop(), append(b"x"), put(b"w", b"l"), acknowledged_below=3)
    )

    assert [result.revision for result in response.batches[0].results] == [3, 3, 4]
    assert machine.revision == response.batches[0].revision == 4


def test_a_duplicate_or_overlapping_request_is_not_executed_again(machine):
    (first,) = apply(machine, write(1, append(b"a"), append(b"b")))
    apply(machine, write(1, put(b"other"), session=8), SessionOpen(8, FAR_FUTURE))

    (again,) = apply(machine, write(1, append(b"a")))
    (overlapping,) = apply(machine, write(2, append(b"b"), append(b"c")))

    assert again == first
    assert overlapping == WriteResponse(7, 3, 4, (*first.batches, BatchResult(3, 4, ())))
    assert machine.keyspaces[0].get(b"k") == b"abc"


def test_a_duplicate_gets_the_original_result_even_if_the_state_has_changed(machine):
    apply(machine, write(1, put(LONGEST)))
    (rejected,) = apply(machine, write(2, append(b"x"), acknowledged_below=2))
    apply(machine, SessionOpen(8, FAR_FUTURE), write(1, put(b"short"), session=8))

    (again,) = apply(machine, write(2, append(b"x"), acknowledged_below=2))

    assert again.batches == rejected.batches
    assert again.batches[0].results == (Result(2, ErrorCode.TOO_LARGE, VALUE_BYTES_LIMIT),)
    assert machine.keyspaces[0].get(b"k") == b"short"


def test_a_write_after_a_gap_is_not_executed(machine):
    (response,) = apply(machine, write(2, put(b"v")))

    assert response == ErrorResponse(7, 1, ErrorCode.OUT_OF_ORDER, "")
    assert values_of(machine.keyspaces[0]) == {}


@pytest.mark.parametrize("guessed", [1, 6, 8])
def test_a_write_in_an_unknown_session_is_not_executed(machine, guessed):
    (response,) = apply(machine, write(1, put(b"v"), session=guessed))

    assert response == ErrorResponse(guessed, 1, ErrorCode.SESSION_EXPIRED, "")
    assert values_of(machine.keyspaces[0]) == {}


def test_a_rejected_operation_does_not_affect_the_others_in_its_request(machine):
    apply(machine, write(1, put(LONGEST)))

    (response,) = apply(
        machine, write(2, append(b"x"), Noop(), put(b"v", b"l"), acknowledged_below=2)
    )

    assert response.batches[0].results == (
        Result(2, ErrorCode.TOO_LARGE, VALUE_BYTES_LIMIT),
        Result(2, ErrorCode.OK, None),
        Result(3, ErrorCode.OK, None),
    )
    assert values_of(machine.keyspaces[0]) == {b"k": LONGEST, b"l": b"v"}
    assert response.through == 4


def test_the_number_of_members_is_limited(machine):
    added = [set_member(node, "n", "a:1", "a:2") for node in range(1, MEMBERS_MAX + 2)]
    others = set_member(1, "moved", "b:1", "b:2"), remove_member(NODE_ID_MAX + 1)

    (response,) = apply(machine, write(1, *[request.command for request in (*added, *others)]))

    reasons = [result.code for result in response.batches[0].results]
    assert reasons == [ErrorCode.OK] * MEMBERS_MAX + [
        ErrorCode.TOO_LARGE,
        ErrorCode.OK,
        ErrorCode.TOO_LARGE,
    ]
    assert len(machine.catalog.members) == MEMBERS_MAX
    refusal = response.batches[0].results[MEMBERS_MAX]
    error = make_error(Failed(refusal.code, refusal.value), added[-1].command, SizeLimits())
    assert str(error).startswith("the number of members is too large; the limit is 64, and ")


def test_a_rejected_operation_is_rolled_back(machine, monkeypatch):

    def half_done(_, txn):
        keys = txn.keys(None)
        keys.put(b"k", b"half")
        keys.put(b"new", b"half")
        raise Rejected(ErrorCode.TOO_LARGE, 1)

    apply(machine, write(1, put(b"whole")))
    monkeypatch.setattr(Append, "apply", half_done)

    (response,) = apply(machine, write(2, append(b"v"), acknowledged_below=2))

    assert response.batches[0].results == (Result(2, ErrorCode.TOO_LARGE, 1),)
    assert values_of(machine.keyspaces[0]) == {b"k": b"whole"}
    assert machine.revision == 2


def test_results_are_kept_until_they_are_acknowledged(machine):
    apply(machine, write(1, put(b"a"), put(b"b")))
    apply(machine, write(3, put(b"c")))

    (some_acknowledged,) = apply(machine, write(4, put(b"d"), acknowledged_below=2))
    (all_but_last,) = apply(machine, write(4, put(b"d"), acknowledged_below=4))
    (all_acknowledged,) = apply(machine, write(5, acknowledged_below=5))

    assert [executed.last_sequence for executed in some_acknowledged.batches] == [2, 3, 4]
    assert [executed.last_sequence for executed in all_but_last.batches] == [4]
    assert all_acknowledged == WriteResponse(7, 4, 5, ())
    assert machine.sessions.result_bytes == 0


def test_the_applied_position_includes_the_membership(machine):
    later = Membership((1, 2), (), (3,))

    machine.apply(2, Entry(4, MEMBERSHIP, encode_membership(later)))
    machine.apply(3, Entry(5, NOOP, b""))

    assert machine.applied == Snapshot(3, 5, later)
    assert machine.membership == later


def test_entries_are_applied_once_and_in_order(machine):
    for index in (1, 3):
        with pytest.raises(AssertionError):
            machine.apply(index, Entry(1, NOOP, b""))


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x05", b"\x93\x01\x00\x91\x05"])
def test_a_malformed_entry_stops_the_node(machine, payload):
    with pytest.raises(CodecError):
        machine.apply(2, Entry(1, COMMAND, payload))


def test_an_entry_with_a_higher_feature_level_stops_the_node(machine):
    payload = encode_payload(Payload(FEATURE_LEVEL + 1, 0, 0, (write(1, put(b"v")),)))

    with pytest.raises(
        UnsupportedFeatureLevel,
        match=f"requires feature level {FEATURE_LEVEL + 1}, but this version supports",
    ):
        machine.apply(2, Entry(1, COMMAND, payload))
    assert values_of(machine.keyspaces[0]) == {}


def test_an_unknown_opcode_stops_the_node(machine):
    for unknown in ((99, b"k"), (16, (), ((99, b"k"),), ())):
        with pytest.raises(UnsupportedFeatureLevel, match="unknown opcode 99"):
            apply(machine, SessionWrite(7, 1, 1, (unknown,)))


def test_a_state_with_a_higher_feature_level_is_not_loaded(machine):
    later = encode_meta(decode_meta(machine.meta())._replace(feature_level=FEATURE_LEVEL + 1))

    with pytest.raises(UnsupportedFeatureLevel, match="the stored state requires feature level"):
        StateMachine(make_keyspaces(), INITIAL, later)


def test_an_empty_store_is_at_revision_1(machine):
    assert (machine.revision, machine.compacted) == (1, 0)


def test_a_rejected_transaction_does_not_compact(machine):
    apply(machine, write(1, put(b"a"), put(b"b")))
    compacting = transaction(then=[compact(3), increment("k")])

    (response,) = apply(machine, write(3, compacting.command, acknowledged_below=3))

    assert response.batches[0].results == (Result(3, ErrorCode.NOT_A_NUMBER, 0),)
    assert machine.compacted == 0
    assert read(machine, encode(Get(Key(b"k"), 2))) == b"a"


def test_a_rejected_transaction_does_not_transfer_leadership(machine):
    missing_lease = PutWithOptions(Key(b"k"), Value(b"v"), 99, 0, 0)

    (rejected,) = execute(machine, Transaction((), (MoveLeader(2), missing_lease), ()))

    assert rejected.code == ErrorCode.LEASE_NOT_FOUND
    assert machine.take_leader_transfer() is None
    execute(machine, Transaction((), (MoveLeader(2),), ()))
    assert [machine.take_leader_transfer() for _ in range(2)] == [2, None]


def test_a_rejected_transaction_has_no_effect_of_any_kind(machine):
    name, key, value = Name(b"old"), Key(b"leased"), Value(b"v")
    execute(machine, Grant(1, 1_000), Grant(2, 1_000), CreateSpace(name, 9, 9), put(b"text"))
    execute(
        machine, PutWithOptions(key, value, 2, 0, 0), PutWithOptions(Key(b"t"), value, 0, 900, 0)
    )
    apply(machine, elapsed_ms=10)
    before, keys_before = decode_meta(machine.meta()), rows_of(machine.keyspaces[0])
    effects = (
        *(Grant(0, 5), Renew((1,)), Revoke(2), PutWithOptions(Key(b"new"), value, 1, 0, 0)),
        *(Expire(Key(b"t"), 1), CreateSpace(Name(b"new"), 9, 9), DropSpace(name), Compact(2)),
        *(RaiseRevision(1_000), RemoveMember(3), SetAlarm(CORRUPT, Signed(1), 1)),
    )

    (rejected,) = execute(machine, Transaction((), (*effects, increment("k").command), ()))

    assert rejected.code == ErrorCode.NOT_A_NUMBER
    after = decode_meta(machine.meta())
    # The earliest deadline is only a lower bound, so a rollback need not restore it.
    changed = {"state_hash", "sessions", "earliest_deadline_ms"}
    assert after._replace(**{field: getattr(before, field) for field in changed}) == before
    assert rows_of(machine.keyspaces[0]) == keys_before


def test_a_space_id_is_never_reused(machine):
    name = Name(b"space")
    execute(machine, CreateSpace(name, 9, 9))
    first = machine.catalog.spaces[name]

    execute(machine, DropSpace(name))
    restored = StateMachine(machine.keyspaces, machine.applied, machine.meta())
    execute(restored, CreateSpace(name, 9, 9))

    second = restored.catalog.spaces[name]
    assert second.database == first.database
    assert second.id > first.id


def test_history_is_readable_until_an_entry_compacts_it(machine):
    apply(machine, write(1, put(b"a"), put(b"b"), put(b"c")))
    historical_reads = [encode(Get(Key(b"k"), revision)) for revision in (2, 3, 4)]
    assert [read(machine, each) for each in historical_reads] == [b"a", b"b", b"c"]

    apply(machine, compact=3)
    apply(machine, compact=2)

    assert machine.compacted == 3
    assert [read(machine, each) for each in historical_reads[1:]] == [b"b", b"c"]
    assert rejection(machine, historical_reads[0]) == (ErrorCode.COMPACTED, 3)


def test_a_future_revision_cannot_be_read(machine):
    apply(machine, write(1, put(b"a")))

    for command in (Get(Key(b"k"), 3), Scan(Bound(b""), Bound(b""), 3, 1, 0)):
        assert rejection(machine, encode(command)) == (ErrorCode.FUTURE_REVISION, 2)


def test_a_retried_transaction_gets_its_original_reads(machine):
    apply(machine, write(1, put(b"then")))
    reads = transaction(then=[Request(Get(Key(b"k"))), Request(append(b"!"))]).command
    (first,) = apply(machine, write(2, reads, acknowledged_below=2))
    apply(machine, SessionOpen(8, FAR_FUTURE), write(1, put(b"now"), session=8))

    (again,) = apply(machine, write(2, reads, acknowledged_below=2))

    assert first.batches[0].results == (Result(3, ErrorCode.OK, (True, (b"then", 3))),)
    assert again.batches == first.batches
    (acknowledged,) = apply(machine, write(3, acknowledged_below=3))
    assert acknowledged.batches == ()


def rejection(machine, operation):
    """Return the error code and limit with which a read is rejected."""
    with pytest.raises(Rejected) as rejected:
        read(machine, operation)
    return rejected.value.code, rejected.value.limit


@pytest.mark.parametrize("seed", range(20))
def test_a_restored_machine_behaves_like_one_that_never_stopped(seed):
    random = Random(seed)
    stores = [make_keyspaces({b"full": bytes(100)}) for _ in range(2)]
    steady, moved = (StateMachine(store, INITIAL, b"") for store in stores)
    for _ in range(60):
        if random.random() < 0.2:
            moved = StateMachine(stores[1], moved.applied, moved.meta())
        requests = [random_request(random) for _ in range(random.randint(0, 3))]
        elapsed_ms = random.choice([0, 5, 60_000, 1_800_000])
        entry = Entry(1, COMMAND, encode_payload(Payload(1, elapsed_ms, 0, tuple(requests), 100)))
        responses = [each.apply(each.applied_index + 1, entry) for each in (steady, moved)]
        assert responses[0] == responses[1]

    assert rows_of(stores[0][0]) == rows_of(stores[1][0])
    assert steady.meta() == moved.meta()
    assert steady.sessions.result_bytes == moved.sessions.result_bytes
    assert decode_meta(moved.meta())[:2] == (1, (moved.revision, 1, 1))


def random_request(random):
    """Return a random request, which is often a duplicate or out of order."""
    if random.random() < 0.2:
        return SessionOpen(random.randint(1, 3), random.choice([0, FAR_FUTURE]))
    commands = [
        random.choice([put(value), append(value), append(value, b"full"), Noop()])
        for value in (bytes(random.randint(0, 3)) for _ in range(random.randint(1, 4)))
    ]
    first = random.randint(1, 12)
    return write(
        first, *commands, session=random.randint(1, 4), acknowledged_below=random.randint(1, first)
    )


@pytest.mark.parametrize("reverse", [False, True])
def test_a_historical_scan_skips_any_number_of_newer_keys(reverse):
    machine = StateMachine(make_keyspaces(layout=TINY_LAYOUT), INITIAL, b"")
    apply(machine, SessionOpen(7, FAR_FUTURE))
    apply(machine, write(1, *(put(b"", bytes([key])) for key in b"azbcdefgh")))
    pages, keys = Paginator(revision=3, reverse=reverse), []

    while request := pages.next():
        response = request.returns(read(machine, encode(request.command)))
        keys.append([item.key for item in pages.take(response)])

    assert keys == [[b"a", b"z"][:: -1 if reverse else 1]]
    assert read(machine, encode(count(revision=3).command)) == (3, 2)
    whole = transaction(then=[page(revision=3)])
    (written,) = execute(machine, whole.command)
    assert (
        whole.returns(decode_result(encode(whole.command), written.value)).results[0].rest is None
    )
