"""One write does a bounded amount of work, and its account then lets others have their turn."""

from itertools import count
from typing import Any

import pytest

from kvorum import TooLarge, op
from kvorum.kv.commands import work
from kvorum.kv.commands.two_phase import Decide, Finish, Prepare, RegionIds
from kvorum.kv.region import pauses
from kvorum.kv.server.logins import Logins
from kvorum.messages.errors import ErrorCode
from tests.kv.direct import SLICED_LIMITS, DirectCluster
from tests.kv.server.sharded import REGION, SPACE, SYSTEM, Sharded, part

KEYS = 100
EXIST = op.version(prefix="k") > 0


@pytest.fixture
def store(monkeypatch):
    """A store in which one pass over the keys already exceeds the fixed part of the bound."""
    monkeypatch.setattr(work, "WRITE_STEPS_MAX", KEYS // 2)
    monkeypatch.setattr(work, "RANGE_STEPS", 0)
    limits = SLICED_LIMITS._replace(slice_steps=200, value_bytes_max=2**20, history_bytes=2**28)
    cluster = DirectCluster(limits)
    cluster.fill(KEYS)
    return cluster


@pytest.mark.parametrize(
    "visit",
    [
        op.txn([EXIST]),
        op.txn([op.value("large") != ""]),
        op.txn([op.unchanged(1, prefix="quiet")]),
        op.get("large"),
        op.page("k"),
        op.page("quiet", revision=1),
        op.page("large", min_mod_revision=99),
    ],
    ids=["range", "value", "history", "get", "scan", "past scan", "filtered scan"],
)
def test_a_write_cannot_repeat_its_work_over_and_over(store, visit):
    store.call(op.put("large", bytes(200_000)))

    with pytest.raises(TooLarge):
        store.call(op.txn(then=[op.put("written", ""), *[visit] * 40]))

    assert store.call(op.lookup("written")) is None
    assert store.call(op.txn(then=[visit] * 3)).succeeded


def test_the_error_says_what_to_do(store, monkeypatch):
    monkeypatch.undo()
    with pytest.raises(TooLarge, match=r"work of the transaction.*split it"):
        store.call(op.txn(then=[op.page("quiet", revision=1)] * 40))


def test_any_number_of_keys_can_be_compared_read_and_deleted(store):
    reads: list[op.Request[Any]] = [op.count("k"), op.page("k")]
    deletes: list[op.Request[Any]] = [op.delete_prefix(f"k0{digit}") for digit in range(10)]

    result = store.call(op.txn([EXIST] * 3, reads + deletes))

    assert sum(result.results[2:]) == KEYS


def test_reads_are_not_bounded(store):
    assert store.call(op.txn([EXIST] * 10, consistency="linearizable")).succeeded


def test_the_charges_do_not_depend_on_what_has_been_flushed(store, monkeypatch):
    charges: list[int] = []
    monkeypatch.setattr(work, "CHANGES_PER_STEP", 1)
    monkeypatch.setattr(work.WorkBound, "charge", lambda _, steps: charges.append(steps))
    store.call(op.txn(then=[op.put("k000", bytes(50_000))] * 2 + [op.delete_prefix("k05")]))
    reads: list[op.Request[Any]] = [op.page("k", min_mod_revision=99), op.count("k", revision=2)]
    write = op.txn([EXIST, op.unchanged(1, prefix="quiet")], reads)

    def charged():
        charges.clear()
        store.call(write)
        return charges.copy()

    in_memory = charged()
    store.flush()

    assert charged() == in_memory
    assert KEYS + 2 + 10 in in_memory, "every change since revision 1"


def test_both_phases_are_bounded_but_a_prepared_part_always_finishes(monkeypatch):
    node = Sharded()
    machine = node.server.regions[REGION].machine
    counts = [op.count("k")] * 20
    assert node.prepare(b"writer", *counts, op.put("k1", ""), transaction=77) == ErrorCode.OK
    monkeypatch.setattr(work, "WRITE_STEPS_MAX", 100)
    revision = machine.revision

    assert node.write(b"writer", Finish(77, 1)) == ErrorCode.OK
    assert machine.revision == revision + 1

    compares = part()._replace(compares=(op.in_space(SPACE, EXIST),) * 20)
    for command in Prepare(78, SYSTEM, 1, (), compares), Decide(78, RegionIds(()), 0, (), compares):
        assert node.write(b"writer", command) == ErrorCode.TOO_LARGE
    node.prepare(b"writer", *counts, op.put("k2", ""), transaction=79)
    node.write(b"writer", Finish(79, 1))
    assert machine.revision == revision + 1, "the rehearsal has rejected the part"


@pytest.mark.parametrize(
    "long",
    [op.txn([EXIST] * 4), op.txn([EXIST] * 50), op.expire("large", 60)],
    ids=["accepted", "rejected", "rewrite"],
)
def test_others_keep_half_of_the_time_beside_long_writes(store, monkeypatch, long):
    monkeypatch.setattr(pauses, "LONG_STEPS", KEYS)
    store.call(op.put("large", bytes(200_000)))
    store.turn_ms = 100
    writes = {"greedy": long, "modest": op.put("other", "")}
    calls = {name: store.submit(write, name) for name, write in writes.items()}
    turns, blocked_turns = 200, 0

    for _ in range(turns):
        store.turn()
        blocked_turns += store.node.region.applier.has_work
        for name, call in calls.items():
            if call.outcome:
                calls[name] = store.submit(writes[name], name)

    assert store.node.server._outbox.refusals[ErrorCode.OVERLOADED] > 0
    assert turns / 10 < blocked_turns < turns / 2


def test_a_pause_needs_a_victim_and_spares_plain_puts_and_default_timeouts(store, monkeypatch):
    monkeypatch.setattr(pauses, "LONG_STEPS", KEYS)
    monkeypatch.setattr(pauses, "PAUSE_FACTOR", 10)
    refusals = store.node.server._outbox.refusals
    long = op.txn([EXIST] * 4)
    store.turn_ms = 50
    store.call(long)
    store.call(long)
    store.submit(op.put("other", ""), "victim")
    store.call(long)
    store.call(op.put("own", ""))
    assert refusals[ErrorCode.OVERLOADED] == 0

    assert store.wait(store.submit(long, idle_timeout_s=1)).succeeded
    assert refusals[ErrorCode.OVERLOADED] > 5


# The sessions of one user

LONG = op.txn([EXIST] * 8)
SHORT = op.increment("hits")  # it is not exempt from pauses


@pytest.fixture
def shared(store, monkeypatch):
    """A store in which the clients app/1, app/2 and so on are sessions of the user app."""
    monkeypatch.setattr(pauses, "LONG_STEPS", KEYS)
    monkeypatch.setattr(Logins, "account_of", lambda _, client: client.partition(b"/")[0])
    monkeypatch.setattr(work, "WRITE_STEPS_MAX", 100 * KEYS)
    store.turn_ms = 100
    return store


def delay_another_user(store, client: str) -> None:
    """Apply a long write, for which another user's put waits."""
    call = store.submit(LONG, client)
    store.run_until(lambda: store.node.region.applier.has_work)
    store.submit(op.put("other", ""), "modest")
    store.wait(call)


def is_paused(store, client: str) -> bool:
    refusals = store.node.server._outbox.refusals
    before = refusals[ErrorCode.OVERLOADED]
    store.call(SHORT, client)
    return bool(refusals[ErrorCode.OVERLOADED] > before)


def test_a_long_write_pauses_only_its_session(shared):
    for client in "app/cleaner", "app/web", "modest":
        shared.call(SHORT, client)

    delay_another_user(shared, "app/cleaner")

    assert not is_paused(shared, "app/web")
    assert is_paused(shared, "app/cleaner")


@pytest.mark.parametrize("spacing", [0, 1, 2, 3, 5, 8, 13, 21])
@pytest.mark.parametrize("concurrency", [1, 2])
def test_others_keep_half_of_the_time_beside_a_new_session_for_each_long_write(
    shared, spacing, concurrency
):
    sessions = (f"app/{number}" for number in count())
    calls = [shared.submit(LONG, next(sessions)) for _ in range(concurrency)]
    modest = shared.submit(op.put("other", ""), "modest")
    turns, blocked_turns, idle_turns = 400, 0, 0

    for _ in range(turns):
        shared.turn()
        blocked_turns += shared.node.region.applier.has_work
        if modest.outcome:
            modest = shared.submit(op.put("other", ""), "modest")
        idle_turns = idle_turns + 1 if all(call.outcome for call in calls) else 0
        if idle_turns > spacing:
            calls = [shared.submit(LONG, next(sessions)) for _ in range(concurrency)]

    assert turns / 10 < blocked_turns < turns / 2
