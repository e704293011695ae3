"""Transactions within one region: compares, the reads in them, and the limits on their work."""

# mypy: disable-error-code="arg-type"

from functools import partial

from kvorum.kv.commands import LIGHT_TXN_SIZE_MAX
from kvorum.kv.commands.alarms import ListAlarms
from kvorum.kv.commands.audit import RecordDenial
from kvorum.kv.commands.backups import Cut
from kvorum.kv.commands.command import STEP_BYTES, Command
from kvorum.kv.commands.delete import Delete, DeleteRange
from kvorum.kv.commands.get import Get, Lookup
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.leases import Grant, Renew, Revoke
from kvorum.kv.commands.put import Append, Put
from kvorum.kv.commands.scan import (
    COUNTED_KEYS_PER_STEP,
    KEYS_ONLY,
    PAGE_BYTES,
    PAGE_KEYS,
    REVERSE,
    SORT_OPTIONS,
    SORTED_BYTES_MAX,
    SORTED_KEYS_MAX,
    Count,
    Scan,
)
from kvorum.kv.commands.sequences import DeleteFirst, MoveFirst, PutStamped
from kvorum.kv.commands.spaces import CreateSpace
from kvorum.kv.commands.transaction import (
    COUNT,
    CREATE_REVISION,
    LEASE,
    MOD_REVISION,
    PUT_GROUP_MAX,
    RESULT_BYTES_MAX,
    REVISIONS_PER_STEP,
    SMALL_RESULT_BYTES,
    UNCHANGED,
    VALUE,
    VERSION,
    Compare,
    PutMany,
    Transaction,
)
from kvorum.kv.commands.work import CHANGES_PER_STEP, PAST_RANGE_STEPS, WRITE_STEPS_MAX
from kvorum.kv.state.budget import ENTRY_STEPS_MAX, FULL_SESSION_STEPS_MAX, SESSION_STEPS_MAX
from kvorum.messages.errors import ErrorCode
from tests.formats.effects.recorder import Log
from tests.formats.effects.scripts.common import (
    EQUAL,
    GREATER,
    LESS,
    MUCH,
    NOT_EQUAL,
    atomically,
    compare,
    numbered,
    put_expiring,
    put_leased,
)

RELATIONS = EQUAL, NOT_EQUAL, LESS, GREATER


def check(*compares: Compare) -> Transaction:
    return Transaction(compares, (), ())


def renewal(steps: int) -> Renew:
    """Return a light write that takes this many steps."""
    return Renew((9,) * steps)


def work(steps: int) -> Transaction:
    """Return a heavy write that is charged this many steps, without needing any keys."""
    ranges, rest = divmod(steps, PAST_RANGE_STEPS)
    thousands, rest = divmod(rest, 1_000)
    renewals = [renewal(1_000)] * thousands + [renewal(rest)]
    return atomically(*[Count(b"x", b"y", 1)] * ranges, *renewals)


def compares(log: Log) -> None:
    client = log.connect()
    client.do(Grant(2, MUCH), Put(b"a", b"1"), put_leased(b"a", 2, b"2"), put_expiring(b"b", MUCH))
    ranges = (b"a", b"a\0"), (b"b", b"b\0"), (b"x", b"x\0"), (b"a", b"c"), (b"x", b"")
    for target in VALUE, VERSION, CREATE_REVISION, MOD_REVISION, LEASE, COUNT, UNCHANGED:
        operands = (b"", b"2", b"v", b"w") if target == VALUE else range(5)
        for keys in ranges:
            checks = [
                check(Compare(target, relation, *keys, operand))
                for relation in RELATIONS
                for operand in operands
            ]
            client.do(atomically(*checks))
    client.expect(ErrorCode.SPACE_NOT_FOUND, check(compare(b"a", VERSION, EQUAL, 0, b"missing")))
    for size in STEP_BYTES - 1, STEP_BYTES:
        client.do(Put(b"a", b"v" * size), check(compare(b"a", VALUE, EQUAL, b"")))
        client.do(
            check(Compare(VALUE, GREATER, b"a", b"c", b"")), check(compare(b"a", LEASE, 0, 0))
        )
        client.do(Transaction((compare(b"a", VALUE, GREATER, b""),), (work(PAST_RANGE_STEPS),), ()))
        client.do(atomically(Get(b"a"), Lookup(b"a"), Scan(b"a", b"b", 0, 1, 0)))
    client.do_many([Put(b"busy", b"v")] * (CHANGES_PER_STEP + 1))
    padding = [Delete(b"none")] * 30  # a write costs its steps or its charges, whichever is more
    for age in REVISIONS_PER_STEP - 1, REVISIONS_PER_STEP, CHANGES_PER_STEP - 1, CHANGES_PER_STEP:
        for then in (), padding:
            unchanged = compare(b"a", UNCHANGED, 0, log.machine.revision - age)
            client.do(Transaction((unchanged,), then, ()))


def branches(log: Log) -> None:
    client = log.connect()
    is_new, exists = compare(b"k", VERSION, EQUAL, 0), compare(b"k", VERSION, GREATER, 0)
    put, other = Put(b"k", b"then"), Put(b"other", b"otherwise")
    client.do(CreateSpace(b"small", MUCH, 1))
    # With one compare and one put, a transaction may take a shorter path.
    client.do(*[Transaction((is_new,), (put,), (other,))] * 2)
    client.do(Transaction((exists,), (put, other), ()), Transaction((exists,), (Delete(b"k"),), ()))
    client.do(Transaction((compare(b"k", VERSION, EQUAL, 0, b"small"),), (put,), ()))
    client.do(Transaction((compare(b"k", VERSION, GREATER, 0, b"small"),), (put,), ()))
    client.do(Transaction((compare(b"k", VALUE, EQUAL, b"then"),), (put,), ()))
    client.do(Transaction((Compare(VERSION, EQUAL, b"a", b"z", 0),), (put,), ()))
    client.expect(ErrorCode.TOO_LARGE, Transaction((exists,), (Put(b"k", b"12", b"small"),), ()))
    client.attempt(put, Transaction((exists,), (put,), ()), Transaction((exists,), (put,), ()))
    for conditions in (exists, is_new), (is_new, exists), (exists, exists):
        client.do(Transaction(conditions, (put,), (other, Get(b"other"))))

    nested = Transaction((exists,), (Get(b"k"), Append(b"k", b"+")), (other,))
    client.do(atomically(Delete(b"k"), nested, Lookup(b"k"), ListAlarms()), atomically())
    client.do(atomically(put, Put(b"k", b"1", b"small"), other, Increment(b"n", 1), put, other))
    client.do(atomically(*(Put(key, b"v") for key in numbered(b"p", PUT_GROUP_MAX + 1))))
    changes = Grant(1, 50), put_leased(b"l", 1), put_expiring(b"t", 5), DeleteRange(b"p", b"q"), put
    client.expect(ErrorCode.NOT_A_NUMBER, atomically(*changes, Increment(b"k", 1)))
    client.expect(ErrorCode.PERMISSION_DENIED, atomically(put, RecordDenial(b"", b"", b"", 0)))
    log.wait(100)


def scans(log: Log) -> None:
    client = log.connect()
    for key, value in (b"c", b"1"), (b"a", b"3"), (b"d", b"2"), (b"b", b"2"), (b"c", b"4"):
        client.do(Put(key, value))
    for order in 0, *SORT_OPTIONS.values():
        options = order, order | REVERSE, order | KEYS_ONLY
        pages = [Scan(b"", b"", 0, limit, option) for option in options for limit in (0, 3, 4, 5)]
        client.do(atomically(*pages), atomically(Scan(b"b", b"d", 4, 9, order)))
        for bound in "min_create", "max_create", "min_mod", "max_mod":
            filters = {f"{bound}_revision": 4}
            client.do(atomically(*(Scan(b"", b"", 0, limit, order, **filters) for limit in (1, 9))))
    reads = Scan(b"", b"", 0, 2, 0), Scan(b"", b"", 3, 9, 0, offset=1), Count(b"", b"", 0)
    client.do(atomically(Put(b"aa", b"v"), *reads), atomically(Count(b"", b"", 3)))
    client.do(atomically(Cut(b"", b"")), atomically(Cut(b"a", b"c", 3)))
    client.do(atomically(Lookup(b"a", 3)), atomically(Count(b"a", b"a\0", 3)))
    client.expect(ErrorCode.FUTURE_REVISION, atomically(Cut(b"", b"", MUCH)))


def scans_of_many_keys(log: Log) -> None:
    client = log.connect()
    keys = numbered(b"", SORTED_KEYS_MAX + 1)
    with log.filling():
        client.do_many(Put(key, b"") for key in keys)
        for order in 0, SORT_OPTIONS["key"]:
            for count in PAGE_KEYS, PAGE_KEYS + 1:
                client.do(atomically(Scan(b"", keys[count], 0, MUCH, order)))
        for end in keys[-1], b"":
            client.do(atomically(Scan(b"", end, 0, MUCH, SORT_OPTIONS["version"] | KEYS_ONLY)))
        for limit in 2, SORTED_KEYS_MAX - PAGE_KEYS, SORTED_KEYS_MAX - PAGE_KEYS + 1:
            options = SORT_OPTIONS["mod_revision"] | REVERSE | KEYS_ONLY
            client.do(atomically(Scan(b"", b"", 0, limit, options)))
        for count in COUNTED_KEYS_PER_STEP - 1, COUNTED_KEYS_PER_STEP:
            client.do(atomically(Count(b"", keys[count], 0)))


def scans_of_large_values(log: Log) -> None:
    client = log.connect()
    by_key, by_version, by_value = (SORT_OPTIONS[name] for name in ("key", "version", "value"))
    with log.filling():
        client.do(Put(b"b", b""), Put(b"c", b""))
        for size in PAGE_BYTES - 2, PAGE_BYTES - 1:
            client.do(Put(b"a", b"v" * size))
            client.do(*(atomically(Scan(b"", b"", 0, 2, order)) for order in (0, by_key)))
        client.do(atomically(Scan(b"", b"", 0, 9, 0, max_mod_revision=2)))
        for size in SORTED_BYTES_MAX - 3, SORTED_BYTES_MAX - 2:
            client.do(Put(b"a", b"v" * size))
            client.do(
                *(atomically(Scan(b"", b"", 0, 3, order)) for order in (by_version, by_value))
            )
        client.do(Put(b"b", b"w" * (SORTED_BYTES_MAX // 2 + 2)))
        for size in SORTED_BYTES_MAX // 2 - 1, SORTED_BYTES_MAX // 2:
            client.do(
                Put(b"a", b"v" * size), atomically(Scan(b"", b"", 0, 1, by_value | KEYS_ONLY))
            )


def large_results(log: Log) -> None:
    """A large read is left to the client, unless its space has no history to repeat it in."""
    client = log.connect()
    client.do(CreateSpace(b"now", 0, MUCH))
    for key, size in (b"small", SMALL_RESULT_BYTES), (b"larger", SMALL_RESULT_BYTES + 1):
        client.do(Put(key, b"v" * size))
    for size in (
        RESULT_BYTES_MAX - SMALL_RESULT_BYTES - 9,
        RESULT_BYTES_MAX - 8,
        RESULT_BYTES_MAX - 7,
    ):
        client.do(Put(b"large", b"v" * size))
        client.do(atomically(Put(b"k", b"v"), Get(b"large"), Get(b"larger"), Get(b"small")))
    reads = Get(b"large"), Lookup(b"large", log.machine.revision), Scan(b"", b"", 0, 9, 0)
    client.do(atomically(*reads, atomically(*reads), Count(b"", b"", 0)))

    def after_filler(commands: tuple[Command, ...], size: int) -> Transaction:
        filler = Put(b"filler", b"v" * size, b"now"), Get(b"filler", space=b"now")
        return atomically(*filler, *commands)

    client.do_many(Put(key, b"v", b"now") for key in numbered(b"k", 7))
    pages = tuple(Scan(b"k", b"l", 0, limit, 0, space=b"now") for limit in (6, 7))
    for commands in pages, (*reads, Put(b"a", b""), Put(b"b", b"")):
        write = partial(after_filler, commands)
        client.reach_limit(ErrorCode.TOO_LARGE, write, 2 * RESULT_BYTES_MAX)


def work_of_a_write(log: Log) -> None:
    client = log.connect()
    client.do(Grant(1, MUCH), put_leased(b"l", 1), Put(b"a", b"v"), Put(b"b", b"v"))
    charged = (
        DeleteRange(b"a", b"b"),
        DeleteFirst(b"b", b"c", 1),
        PutStamped(b"q/", ((b"", b"", b"v", 0),), b""),
        MoveFirst(b"q/", b"q0", b"r/", 1),
        Revoke(1),
    )
    client.do(atomically(*charged, work(PAST_RANGE_STEPS)))
    client.reach_limit(ErrorCode.TOO_LARGE, work, 2 * WRITE_STEPS_MAX)


def work_of_an_entry(log: Log) -> None:
    first, second, third, *others = [log.connect() for _ in range(8)]
    step = renewal(1)
    for full, limit in (0, SESSION_STEPS_MAX), (ErrorCode.DISK_FULL, FULL_SESSION_STEPS_MAX):
        almost = renewal(limit - 1) if full else work(limit - 1)
        codes = log.append(*first.requests([almost, step, step]), second.request(step), full=full)
        assert codes == [ErrorCode.OK, ErrorCode.OK, ErrorCode.OVERLOADED, ErrorCode.OK]
        codes = log.append(first.request(almost), first.request(step, step, skip=1), full=full)
        assert codes == [ErrorCode.OK, ErrorCode.OUT_OF_ORDER]

    # Once the entry's budget is spent, only light writes run, on a second one.
    puts = [Put(b"k", b"v")] * LIGHT_TXN_SIZE_MAX
    exists = compare(b"k", VERSION, GREATER, 0)
    candidates = [
        *(atomically(*puts), Transaction((exists,), puts, ()), Transaction((), puts, puts[:1])),
        *(atomically(Get(b"k")), check(exists), check(Compare(VERSION, EQUAL, b"a", b"z", 0))),
        *(
            check(compare(b"k", UNCHANGED, 0, 1)),
            PutMany((b"k",), (b"v",)),
            DeleteRange(b"a", b"b"),
        ),
    ]
    for candidate in candidates:
        log.append(first.request(work(ENTRY_STEPS_MAX)), second.request(candidate))
    codes = log.append(
        first.request(work(ENTRY_STEPS_MAX - 1)), second.request(work(1)), third.request(work(1))
    )
    assert codes == [ErrorCode.OK, ErrorCode.OK, ErrorCode.OVERLOADED]
    light = [renewal(1_000)] * (ENTRY_STEPS_MAX // len(others) // 1_000)
    requests = [client.request(*light) for client in others[1:]]
    requests.append(others[0].request(*light[1:], renewal(999)))
    spending = first.request(work(ENTRY_STEPS_MAX))
    codes = log.append(spending, *requests, second.request(step), third.request(step))
    assert codes[-2:] == [ErrorCode.OK, ErrorCode.OVERLOADED]


SCRIPTS = (
    compares,
    branches,
    scans,
    scans_of_many_keys,
    scans_of_large_values,
    large_results,
    work_of_a_write,
    work_of_an_entry,
)
