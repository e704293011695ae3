"""Writes to keys and spaces, TTLs, compaction and the state hash."""

# mypy: disable-error-code="arg-type"

from kvorum.kv.commands.command import (
    DEADLINE_MS_MAX,
    FULL_REWRITTEN_BYTES_MAX,
    REWRITTEN_BYTES_MAX,
    REWRITTEN_BYTES_PER_STEP,
    STEP_BYTES,
)
from kvorum.kv.commands.compact import REVISION_MAX, Compact, RaiseRevision
from kvorum.kv.commands.delete import Delete, DeleteRange
from kvorum.kv.commands.get import Get, Lookup
from kvorum.kv.commands.increment import DIGITS_MAX, Increment
from kvorum.kv.commands.leases import Grant
from kvorum.kv.commands.noop import Noop
from kvorum.kv.commands.put import (
    KEEP_EARLIER,
    KEEP_LEASE,
    KEEP_VALUE,
    MUST_EXIST,
    NO_HEADROOM,
    Append,
    Put,
    PutWithOptions,
)
from kvorum.kv.commands.scan import PAGE_KEYS
from kvorum.kv.commands.sequences import (
    MOVED_BYTES_MAX,
    TIME_MS_MAX,
    DeleteFirst,
    MoveFirst,
    PutStamped,
)
from kvorum.kv.commands.spaces import CreateSpace, DropSpace, ListSpaces
from kvorum.kv.commands.transaction import UNCHANGED, PutMany, Transaction
from kvorum.kv.commands.ttl import Clock, Expire, Ttl, WallClock
from kvorum.kv.state.hash import (
    BUSY_CHANGES,
    BUSY_INTERVALS,
    CHANGES_PER_SLICE,
    SCRUB_BYTES,
    SCRUB_INTERVAL_MS,
    SCRUB_KEYS,
)
from kvorum.kv.state.machine import EXPIRED_KEYS_MAX
from kvorum.messages.codec import INTEGER_MAX
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import SPACES_MAX
from tests.formats.effects.recorder import Log
from tests.formats.effects.scripts.common import MUCH, atomically, compare, numbered, put_expiring


def puts_and_deletes(log: Log) -> None:
    client = log.connect()
    client.do(Noop(), Put(b"a", b"1"), Put(b"a", b""), Append(b"a", b"2"), Append(b"b", b"3"))
    client.do(PutMany((b"c", b"d", b"c", b"e"), (b"4", b"5", b"6", b"7")))
    client.do(Delete(b"a"), Delete(b"a"), Put(b"a", b"again"))
    client.do(DeleteRange(b"b", b"d"), DeleteRange(b"x", b"a"), DeleteRange(b"e", b""))
    client.do(CreateSpace(b"small", MUCH, 4))
    for write in Put, Append:
        client.expect(ErrorCode.TOO_LARGE, write(b"k", b"12345", b"small"))
        client.do(write(b"k", b"1234", b"small"), Delete(b"k", b"small"))
        client.expect(ErrorCode.SPACE_NOT_FOUND, write(b"k", b"", b"missing"))
    client.expect(ErrorCode.TOO_LARGE, PutMany((b"k", b"l"), (b"1", b"12345"), b"small"))
    client.do(PutMany((b"k", b"l"), (b"1", b"1234"), b"small"))
    client.do(PutWithOptions(b"k", b"1234", 0, 0, 0, b"small"))
    log.configure(value_bytes_max=8)
    client.reach_limit(ErrorCode.TOO_LARGE, lambda size: Append(b"a", b"x" * size), 8)

    # Leading puts take a shorter path than those after another command.
    puts = Put(b"f", b"1"), Put(b"f", b"2", b"small"), Put(b"g", b"3", b"")
    client.attempt(*puts)
    client.attempt(*puts, Put(b"h", b"12345", b"small"), Delete(b"f"), *puts)
    client.attempt(Append(b"i", b"1"), *puts)
    client.attempt(Noop(), *puts)
    log.append(client.request(*puts), log.connect().request(Increment(b"f", 1), *puts))


def put_options(log: Log) -> None:
    client = log.connect()
    client.do(Grant(1, MUCH), Grant(2, MUCH))
    states = Delete(b"k"), Put(b"k", b"old"), put_expiring(b"k", 50)
    leased = PutWithOptions(b"k", b"old", 1, 0, 0)
    expiries = (0, 0), (2, 0), (9, 0), (0, 49), (0, 50), (0, 51), (9, 70)
    options = (
        0,
        KEEP_VALUE,
        KEEP_LEASE,
        MUST_EXIST,
        NO_HEADROOM,
        KEEP_EARLIER,
        KEEP_VALUE | KEEP_LEASE,
    )
    for option in options:
        for state in *states, leased:
            puts = [PutWithOptions(b"k", b"new", *expiry, option) for expiry in expiries]
            client.attempt(*(write for put in puts for write in (state, put)))


def increments(log: Log) -> None:
    client = log.connect()
    client.do(Increment(b"n", 5), Increment(b"n", -7, 100), Increment(b"n", 0))
    client.do(Increment(b"t", 1, 100), Increment(b"t", 1, 500), Increment(b"t", 1))
    client.do(Increment(b"high", INTEGER_MAX), Increment(b"low", -INTEGER_MAX))
    client.expect(ErrorCode.NOT_A_NUMBER, Increment(b"high", 1), Increment(b"low", -1))
    zeros = b"0" * DIGITS_MAX
    for value in b"", b"-", b"+1", b"--1", b" 1", b"1_0", b"1.5", zeros, zeros + b"0", b"-" + zeros:
        client.attempt(Put(b"n", value), Increment(b"n", 1))
    client.do(Grant(1, MUCH), PutWithOptions(b"n", b"1", 1, 0, 0), Increment(b"n", 1, 100))


def ttls(log: Log) -> None:
    client = log.connect()
    log.wait(7)
    client.do(Expire(b"a", 10), Put(b"a", b"v"), Expire(b"a", 0), Expire(b"a", 10), Expire(b"a", 0))
    client.do(Grant(1, MUCH), PutWithOptions(b"b", b"v", 1, 0, 0), Expire(b"b", 0))
    client.do(atomically(Ttl(b"a"), Ttl(b"b"), Ttl(b"missing")), Expire(b"b", 30))
    client.do(put_expiring(b"d", 20), put_expiring(b"c", 20), put_expiring(b"e", 21))
    client.do(Append(b"c", b"keeps its TTL"), put_expiring(b"first", 19))
    for overwrite in Put(b"f", b"v"), PutMany((b"f", b"g"), (b"v", b"v")), DeleteRange(b"f", b"g"):
        client.do(put_expiring(b"f", 5), overwrite)
    client.do(CreateSpace(b"s", MUCH, MUCH), put_expiring(b"k", 25, b"s"), DropSpace(b"s"))
    for period_ms in 19, 1, 1, 1, 8, 1:
        client.attempt(atomically(Ttl(b"c"), Ttl(b"e"), Clock()), elapsed_ms=period_ms)
    latest_ms = DEADLINE_MS_MAX - log.machine.sessions.clock_ms
    client.do(*(put_expiring(b"late", latest_ms + excess) for excess in (-1, 0, 1)))


def many_ttls(log: Log) -> None:
    """An entry expires a limited number of keys, and one more for each TTL that it sets."""
    client = log.connect()
    client.do_many(put_expiring(key, 10) for key in numbered(b"k", EXPIRED_KEYS_MAX + 5))
    client.attempt(put_expiring(b"x", 50), put_expiring(b"y", 50), elapsed_ms=11)
    log.wait(0, 50, 1)


def rewrites(log: Log) -> None:
    client = log.connect()
    for size in REWRITTEN_BYTES_PER_STEP - 1, REWRITTEN_BYTES_PER_STEP, STEP_BYTES - 1, STEP_BYTES:
        client.do(Put(b"k", b"v" * size), Expire(b"k", MUCH))
        client.do(PutWithOptions(b"k", b"", 0, 0, KEEP_VALUE))
    # Only the first append of an entry copies the value, unless a write is rolled back in between.
    append = Append(b"k", b"+")
    client.attempt(append, append)
    client.attempt(append, Increment(b"k", 1), append)

    # A write may copy its largest value twice, on top of its allowance.
    client.do(Put(b"large", b"v" * 100_000), Put(b"tiny", b"v"))
    for full, allowance in (
        (0, REWRITTEN_BYTES_MAX),
        (ErrorCode.DISK_FULL, FULL_REWRITTEN_BYTES_MAX),
    ):
        log.configure(full=full)
        copies = [Expire(b"large", MUCH)] * (allowance // 100_000 + 2)
        client.do(atomically(Delete(b"none"), *copies))
        too_many = atomically(Delete(b"none"), *copies, Expire(b"tiny", MUCH))
        client.expect(ErrorCode.TOO_LARGE, too_many)


def sequences(log: Log) -> None:
    client = log.connect()
    now_ms = 1_800_000_000_000
    log.configure(wall_ms=now_ms)
    delays_ms = 0, 5, TIME_MS_MAX - now_ms - 1, TIME_MS_MAX
    entries = tuple((b"h/", b"/%d" % delay_ms, b"value", delay_ms) for delay_ms in delays_ms)
    client.do(PutStamped(b"q/", entries, b"h/"), PutStamped(b"q/", entries, b"h/"))
    client.do(PutStamped(b"q/", entries, b"other"), PutStamped(b"q/", entries[:1], b""))
    client.do(PutStamped(b"q/", (), b""), atomically(WallClock()), put_expiring(b"q/a", 50))
    client.do(*(MoveFirst(b"q/", b"q0", b"r/", limit, limit % 2) for limit in range(4)))
    client.do(*(DeleteFirst(b"r/", b"r0", limit) for limit in (0, 1, 2, 100, 1)))

    # A move counts the new names, which have three bytes, and the values.
    sizes = (MOVED_BYTES_MAX - 7, 1), (MOVED_BYTES_MAX - 7, 2), (MOVED_BYTES_MAX - 2, 0)
    for first, second in sizes:
        client.do(PutMany((b"m/1", b"m/2"), (b"v" * first, b"v" * second)))
        client.do(MoveFirst(b"m/", b"m0", b"n/", 2, 1))
    client.do(DeleteRange(b"", b""))
    client.do_many(Put(key, b"") for key in numbered(b"m/", PAGE_KEYS + 1))
    client.do(MoveFirst(b"m/", b"m0", b"n/", PAGE_KEYS + 1), DeleteFirst(b"", b"", PAGE_KEYS + 1))


def spaces(log: Log) -> None:
    client = log.connect()
    client.do(Put(b"k", b"v"), CreateSpace(b"a", 5, MUCH), CreateSpace(b"a", 6, 7))
    client.do(CreateSpace(b"", 1, 1), DropSpace(b""), DropSpace(b"missing"), Put(b"k", b"v", b"a"))
    client.do(atomically(DropSpace(b"a"), CreateSpace(b"a", 0, 9), Put(b"l", b"v", b"a")))
    client.expect(ErrorCode.SPACE_NOT_FOUND, atomically(DropSpace(b"a"), Put(b"k", b"v", b"a")))
    client.do(atomically(ListSpaces()), DropSpace(b"a"))
    client.do_many(CreateSpace(name, 1, 1) for name in numbered(b"s", SPACES_MAX - 1))
    client.expect(ErrorCode.TOO_MANY_SPACES, CreateSpace(b"last", 1, 1))
    replace = DropSpace(b"s00007"), CreateSpace(b"last", 1, 1)
    client.expect(ErrorCode.TOO_MANY_SPACES, atomically(*replace))
    client.do(*replace)


def history(log: Log) -> None:
    client = log.connect()

    def read_every_revision(space: bytes | None) -> None:
        revisions = range(1, log.machine.revision + 2)
        reads = [Get(b"k", revision, offset, space) for revision in revisions for offset in (0, 1)]
        transactions = [atomically(read) for read in reads] + [
            Transaction((compare(b"k", UNCHANGED, 0, revision, space),), (), ())
            for revision in revisions
        ]
        log.append(*client.requests(transactions))

    client.do(Put(b"k", b"0"), atomically(CreateSpace(b"s", 3, MUCH), Put(b"k", b"0", b"s")))
    read_every_revision(b"s")
    for value in b"1", b"2", b"3", b"4":
        client.do(atomically(Put(b"k", value), Put(b"k", value, b"s")))
    read_every_revision(b"s")
    client.do(Compact(3))
    read_every_revision(None)
    client.expect(ErrorCode.COMPACTED, Compact(3), Compact(2))
    client.expect(ErrorCode.SPACE_NOT_FOUND, Compact(4, b"missing"))
    log.append(compact=5)
    log.append(compact=4)
    read_every_revision(None)
    revision = log.machine.revision
    client.expect(ErrorCode.FUTURE_REVISION, Compact(revision + 1), RaiseRevision(REVISION_MAX + 1))
    client.do(Compact(revision), RaiseRevision(revision), RaiseRevision(revision + 1))
    read_every_revision(None)
    client.do(RaiseRevision(REVISION_MAX), Put(b"k", b"last"), atomically(Lookup(b"k")))


def scrubbing(log: Log) -> None:
    """At fixed times, the state hash also takes in the next stored keys."""
    client = log.connect()
    client.do_many(Put(key, b"v") for key in numbered(b"k", max(SCRUB_KEYS, CHANGES_PER_SLICE) + 1))
    client.do(CreateSpace(b"large", MUCH, MUCH), put_expiring(b"ttl", MUCH))
    with log.filling():
        for key, size in (b"a", SCRUB_BYTES - 1), (b"b", 1), (b"c", 1):
            client.do(Put(key, b"v" * size, b"large"))
    log.wait(SCRUB_INTERVAL_MS - 1, 1, 1, *[SCRUB_INTERVAL_MS] * 3)
    client.do(DropSpace(b"large"))
    log.wait(*[SCRUB_INTERVAL_MS] * 4)
    for changes in BUSY_CHANGES, BUSY_CHANGES + 1:
        puts = [Put(b"busy", b"v")] * changes
        client.attempt(*puts, elapsed_ms=SCRUB_INTERVAL_MS)
    remaining_ms = BUSY_INTERVALS * SCRUB_INTERVAL_MS - log.machine.sessions.clock_ms
    for period_ms in remaining_ms - 1, 1:
        client.attempt(*[Put(b"busy", b"v")] * (BUSY_CHANGES + 1), elapsed_ms=period_ms)
    client.do(DeleteRange(b"k", b"l"))  # its changes are hashed in two slices


SCRIPTS = (
    puts_and_deletes,
    put_options,
    increments,
    ttls,
    many_ttls,
    rewrites,
    sequences,
    spaces,
    history,
    scrubbing,
)
