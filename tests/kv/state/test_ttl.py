"""Per-key TTLs and their on-disk index."""

from contextlib import closing

import pytest

from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Bound, Key, Name, Signed, Value
from kvorum.kv.commands.delete import Delete
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.leases import Grant
from kvorum.kv.commands.put import KEEP_LEASE, PutWithOptions
from kvorum.kv.commands.spaces import CreateSpace, DropSpace
from kvorum.kv.commands.transaction import LEASE, Compare, Transaction
from kvorum.kv.commands.ttl import Expire, Ttl
from kvorum.kv.commands.watch import Changes
from kvorum.kv.state.machine import EXPIRED_KEYS_MAX, StateMachine
from kvorum.messages.client import KEY_BYTES_LIMIT
from kvorum.messages.meta import INDEX_DATABASE
from kvorum.messages.payload import SessionOpen
from kvorum.messages.peer import NOOP, Entry
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.state import StateStore
from tests.kv.conftest import values_of
from tests.kv.state.conftest import FAR_FUTURE, INITIAL, append, apply, execute, put, read
from tests.storage.fakes import IDENTITY

KEY = Key(b"k")


def put_with_ttl(ttl_ms: int, key: bytes = KEY, space: Name | None = None) -> PutWithOptions:
    return PutWithOptions(Key(key), Value(b"1"), 0, ttl_ms, 0, space)


def deadline_count(machine):
    return sum(key.startswith(b"t") for key in values_of(machine.keyspaces[INDEX_DATABASE]))


def ttl(machine):
    return read(machine, encode(Ttl(KEY)))


def test_a_key_expires_after_its_ttl_and_watchers_see_the_deletion(machine):
    key = bytes(KEY_BYTES_LIMIT)
    (written,) = execute(machine, put_with_ttl(100, key))
    assert machine.next_timeout_ms() == 101

    apply(machine, elapsed_ms=100)
    assert values_of(machine.keyspaces[0]) == {key: b"1"}
    apply(machine, elapsed_ms=1)

    assert values_of(machine.keyspaces[0]) == {}
    _, events, _, _ = read(machine, encode(Changes(Bound(b""), Bound(b""), written.revision, 0)))
    assert events == ((key, 0, written.revision + 1, 0, b"", 0),)
    assert (len(machine.leases), deadline_count(machine)) == (0, 0)


def test_an_election_does_not_reset_a_ttl(machine):
    execute(machine, put_with_ttl(100))
    apply(machine, elapsed_ms=60)

    machine.apply(machine.applied_index + 1, Entry(2, NOOP, b""))

    assert ttl(machine) == 40


@pytest.mark.parametrize(
    ("command", "expected_ms"),
    [
        (put(b"2"), None),
        (Delete(KEY), None),
        (Expire(KEY, 0), None),
        (PutWithOptions(KEY, Value(b"2"), 1, 0, 0), None),
        (append(b"2"), 90),
        (Increment(KEY, Signed(1), ttl_ms=500), 90),
        (PutWithOptions(KEY, Value(b"2"), 0, 0, KEEP_LEASE), 90),
        (put_with_ttl(500), 500),
        (Expire(KEY, 5), 5),
    ],
)
def test_a_later_write_keeps_replaces_or_clears_the_ttl(machine, command, expected_ms):
    execute(machine, Grant(1, 10_000), put_with_ttl(100))

    execute(machine, command, elapsed_ms=10)

    assert ttl(machine) == expected_ms
    assert deadline_count(machine) == (expected_ms is not None)


def test_increment_sets_the_ttl_of_a_new_key(machine):
    execute(machine, Increment(KEY, Signed(1), ttl_ms=500))

    assert ttl(machine) == 500


def test_expire_does_nothing_without_a_key_or_a_ttl_to_clear(machine):
    results = execute(machine, Expire(KEY, 5), put(b"v"), Expire(KEY, 0))

    assert [(result.revision, result.value) for result in results[::2]] == [(1, False), (2, False)]


def test_a_key_with_a_ttl_compares_as_having_no_lease(machine):
    has_no_lease = Compare(LEASE, 0, KEY, KEY + b"\0", 0)

    _, result = execute(machine, put_with_ttl(100), Transaction((has_no_lease,), (), ()))

    assert result.value == (True, ())


def test_a_dropped_space_does_not_expire_the_keys_of_its_successor(machine):
    name = Name(b"space")
    execute(machine, CreateSpace(name, 9, 9), put_with_ttl(100, space=name), DropSpace(name))
    execute(machine, CreateSpace(name, 9, 9), put_with_ttl(500, space=name))

    apply(machine, elapsed_ms=101)

    assert read(machine, encode(Ttl(KEY, name))) == 399
    assert deadline_count(machine) == 1


def test_expiry_keeps_up_with_entries_that_add_more_than_one_slice(machine):
    count = 2 * EXPIRED_KEYS_MAX
    for batch in range(3):
        puts = [put_with_ttl(1, b"%d/%d" % (batch, number)) for number in range(count)]
        execute(machine, *puts, elapsed_ms=2)

    assert deadline_count(machine) == count


def test_deadlines_live_on_disk_and_expire_in_slices_after_a_restart(tmp_path):
    count = 2 * EXPIRED_KEYS_MAX + 1
    with closing(open_environment(tmp_path / "state", IDENTITY)) as environment:
        with closing(StateStore(environment)) as state:
            machine = StateMachine(state.keyspaces, INITIAL, b"")
            apply(machine, SessionOpen(7, FAR_FUTURE))
            execute(machine, *(put_with_ttl(100, b"%d" % number) for number in range(count)))
            assert len(machine.meta()) < 200
            retention = machine.retention.by_database()
            state.freeze(machine.meta(), machine.applied, retention)
            state.flush()
        with closing(StateStore(environment)) as state:
            machine = StateMachine(state.keyspaces, state.last_included, state.load()[1])
            remaining = []
            for elapsed_ms in (101, 0, 0):
                assert machine.next_timeout_ms() == elapsed_ms
                apply(machine, elapsed_ms=elapsed_ms)
                remaining.append(len(values_of(state.keyspaces[0])))

    assert remaining == [EXPIRED_KEYS_MAX + 1, 1, 0]
