"""Transactions across regions: locks, the queue for them, barriers and decisions."""

# mypy: disable-error-code="arg-type"

from random import Random

from kvorum.kv.commands.backups import BARRIER_GAP_MS, Cut
from kvorum.kv.commands.command import Command
from kvorum.kv.commands.delete import Delete, DeleteRange
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.pins import DeletePinned, PutPinned
from kvorum.kv.commands.put import Append, Put
from kvorum.kv.commands.regions import Seal, SetClosed
from kvorum.kv.commands.scan import Scan
from kvorum.kv.commands.sequences import MoveFirst, PutStamped
from kvorum.kv.commands.transaction import UNCHANGED, VERSION, Transaction
from kvorum.kv.commands.ttl import Expire
from kvorum.kv.commands.two_phase import REVOCABLE, Decide, Finish, HandleNotice, Prepare
from kvorum.kv.state.sharded.two_phase_commit import (
    ABORTS_MAX,
    BARRIER_PLACE_MS_MAX,
    BARRIER_STUCK_MS,
    BYTES_MAX,
    DECISIONS_MAX,
    PLACE_MS,
    RESULT_MS,
    STUCK_MS,
)
from kvorum.kv.state.sharded.two_phase_locks import OVERDUE_MS, OVERDUE_REFUSALS
from kvorum.messages.client import KEY_BYTES_LIMIT
from kvorum.messages.client_codec import ARRAY_LENGTH_MAX
from kvorum.messages.errors import ErrorCode
from kvorum.messages.notices import NoticeKind
from kvorum.messages.payload import NO_QUOTAS, Quotas
from tests.formats.effects.recorder import Client, Log
from tests.formats.effects.scripts.common import (
    EQUAL,
    GREATER,
    MUCH,
    SHARDED,
    atomically,
    compare,
    numbered,
    place_space,
    put_expiring,
    with_nodes,
)

RESOLVE, COMMIT, ABORT, FORGET = map(int, NoticeKind)
LOCKED, BUSY, REFUSED = ErrorCode.LOCKED, ErrorCode.REGION_BUSY, ErrorCode.SHARE_EXCEEDED
DECIDER, EPOCH = 7, 3
BARRIER = Cut(b"", b"", space=SHARDED)


def start_region(system: Log) -> tuple[Log, Client, Client]:
    log = system.start(place_space(with_nodes(system, 3)))
    return log, log.connect(b"ann"), log.connect(b"bob")


def put(key: bytes, value: bytes = b"1") -> Put:
    return Put(key, value, SHARDED)


def get(key: bytes) -> Get:
    return Get(key, space=SHARDED)


def prepare(transaction: int, *commands: Command, epoch: int = EPOCH) -> Prepare:
    return Prepare(transaction, DECIDER, epoch, (), atomically(*commands))


def decide(transaction: int, *commands: Command, participants=(8, 9), epoch: int = 0) -> Decide:
    return Decide(transaction, participants, epoch, (), atomically(*commands))


def notice(kind: int, transaction: int, source: int = DECIDER, epoch: int = 0) -> HandleNotice:
    return HandleNotice(kind, transaction, source, epoch)


def participant(system: Log) -> None:
    log, ann, bob = start_region(system)
    system.connect().expect(ErrorCode.BAD_REQUEST, prepare(1))
    past = Get(b"a", log.machine.revision, 0, SHARDED)
    ann.expect(ErrorCode.BAD_REQUEST, prepare(1, past), prepare(1, atomically()))
    compares = (
        compare(b"a", VERSION, EQUAL, 0, SHARDED),
        compare(b"b", VERSION, GREATER, 0, SHARDED),
    )
    part = Transaction(compares, (put(b"c"), get(b"c")), (put(b"never"),))
    ann.do(Prepare(1, DECIDER, EPOCH, (), part), Prepare(1, DECIDER, EPOCH, (1,), part))
    ann.expect(ErrorCode.BAD_REQUEST, prepare(1))
    bob.expect(LOCKED, put(b"a"), put(b"c"), atomically(get(b"c")), DeleteRange(b"", b"", SHARDED))
    bob.do(put(b"never"), put(b"c\0"), atomically(get(b"a")), atomically(past._replace(key=b"c")))
    bob.do(DeleteRange(b"b\0", b"c", SHARDED))
    ann.do(Finish(1, 1), Finish(1, 1), prepare(2, put(b"a")), Finish(2, 0))
    ann.do(prepare(3, get(b"a"), epoch=REVOCABLE), Finish(3, 1))
    ann.do(
        put(b"text", b"v"), prepare(4, put(b"a"), Increment(b"text", 1, 0, SHARDED)), Finish(4, 1)
    )

    # The limits that count are those at the time of the Prepare.
    ann.do(prepare(5, Append(b"text", b"v" * 50, SHARDED), PutPinned(b"p", b"v", 1, 5, 0, SHARDED)))
    log.configure(quotas=Quotas(bytes_per_space=1), value_bytes_max=2)
    bob.do(prepare(6, put(b"x")), Finish(6, 1))
    ann.attempt(Finish(5, 1), full=ErrorCode.DISK_FULL)
    log.configure(quotas=NO_QUOTAS, value_bytes_max=1_000_000)
    ann.do(put(b"large", b"v" * 100_000), prepare(7, *[Expire(b"large", MUCH, SHARDED)] * 10))
    ann.attempt(Finish(7, 1), full=ErrorCode.DISK_FULL)
    ann.do(Delete(b"large", SHARDED))

    # A locked key outlives its TTL and its lease.
    ann.do(put_expiring(b"t", 10, SHARDED), put_expiring(b"u", 10, SHARDED))
    ann.do(prepare(8, get(b"t"), get(b"p")))
    log.wait(11)
    log.propose(DeletePinned(1, 5))
    ann.do(Finish(8, 1))
    log.propose(DeletePinned(1, 5))


def decider(system: Log) -> None:
    log, ann, bob = start_region(system)
    epoch = log.machine.transactions.epoch
    system.connect().do(Decide(1, (1,), 1, (), atomically(Put(b"k", b"v"))))
    unchanged = compare(b"a", UNCHANGED, 0, log.machine.revision, SHARDED)
    part = Transaction((unchanged,), (put(b"a"),), ())
    ann.do(Decide(1, (8, 9), epoch, (0,), part), Decide(1, (8, 9), epoch, (), part))
    ann.expect(ErrorCode.BAD_REQUEST, decide(1))
    ann.do(decide(1, put(b"b"), participants=()), notice(RESOLVE, 1, 8, epoch))
    ann.expect(ErrorCode.CONFLICT, decide(2, epoch=epoch + 1))
    ann.expect(ErrorCode.NOT_A_NUMBER, decide(2, put(b"a", b"v"), Increment(b"a", 1, 0, SHARDED)))
    ann.do(notice(RESOLVE, 2, 8, epoch), notice(RESOLVE, 2, 8, epoch), notice(RESOLVE, 3, 8, 1))
    ann.expect(ErrorCode.CONFLICT, decide(2, epoch=epoch))
    ann.do(decide(2, participants=()), decide(3, epoch=epoch))
    ann.do(notice(FORGET, 1, 8), notice(FORGET, 1, 8), notice(FORGET, 1, 9), notice(FORGET, 1, 9))
    log.propose(notice(FORGET, 3, 8), notice(FORGET, 3, 9))
    ann.do_many(notice(RESOLVE, 100 + number, 8, epoch) for number in range(ABORTS_MAX - 2))
    ann.do(notice(RESOLVE, 4, 8, epoch))
    ann.expect(ErrorCode.CONFLICT, decide(5, epoch=epoch))

    # A scan also reads the rest of its first shard key.
    bob.do(prepare(6, put(b"s/z")))
    ann.expect(LOCKED, decide(7, Scan(b"s/a", b"s/b", 0, 1, 0, space=SHARDED)))
    ann.do(prepare(8, Scan(b"s/a", b"s/b", 0, 1, 0, space=SHARDED)), Finish(8, 0))
    ann.expect(ErrorCode.CONFLICT, decide(7, epoch=epoch))

    # A region is sealed only once no transaction depends on it.
    for generation, is_closed in (5, 1), (5, 0), (4, 0), (6, 0), (1, 1), (2, 0):
        log.propose(SetClosed(generation, is_closed))
        ann.expect(BUSY if log.machine.transactions.is_closing else ErrorCode.OK, prepare(9))
        ann.attempt(decide(9))
        ann.do(Finish(9, 0), decide(9, participants=()))
        log.propose(notice(FORGET, 9, 8), notice(FORGET, 9, 9))
    ann.do(decide(9, participants=(8,)))
    log.propose(Seal(), SetClosed(7, 0))
    ann.do(Finish(6, 1), Seal(), SetClosed(8, 1), notice(FORGET, 9, 8), Seal())
    ann.expect(ErrorCode.REGION_SEALED, put(b"a"))


def queue(system: Log) -> None:
    log, ann, bob = start_region(system)
    eve = log.connect(b"eve")
    first, second = prepare(2, put(b"a"), put(b"b")), prepare(3, put(b"b"))
    ann.do(prepare(1, put(b"a")))
    bob.expect(LOCKED, first)
    log.wait(PLACE_MS - 1)
    eve.expect(LOCKED, second)
    log.wait(1)
    eve.do(second, Finish(3, 0))

    # A request that changes its keys goes to the back, and one that has waited for long goes ahead.
    bob.expect(LOCKED, first)
    eve.expect(LOCKED, second)
    bob.expect(LOCKED, prepare(2, put(b"a"), put(b"b"), put(b"c")))
    eve.do(second, Finish(3, 0))
    eve.expect(LOCKED, second)
    log.wait(PLACE_MS - 1)
    bob.expect(LOCKED, prepare(2, put(b"a"), put(b"b"), put(b"c")))
    eve.expect(LOCKED, second)
    log.wait(1)
    eve.do(second, Finish(3, 0))

    log.wait(STUCK_MS - 2 * PLACE_MS - 1)
    bob.expect(LOCKED, first, put(b"a"))
    log.wait(1)
    bob.expect(LOCKED, first, put(b"a"))
    ann.do(notice(COMMIT, 1))


def bans(system: Log) -> None:
    """Only the leader's admission enforces penalties, so a Prepare in the log ignores them."""
    log, ann, bob = start_region(system)
    for lock in (
        prepare(1, put(b"a")),
        prepare(1, get(b"a")),
        prepare(1, get(b"a"), epoch=REVOCABLE),
    ):
        for age_ms in OVERDUE_MS, STUCK_MS - 1, STUCK_MS:
            ann.do(lock)
            log.wait(age_ms)
            bob.expect(LOCKED, *[put(b"a")] * OVERDUE_REFUSALS)
            ann.do(prepare(2, get(b"b")), Finish(2, 0), notice(ABORT, 1), notice(ABORT, 1))
            bob.do(put(b"a"))


def barriers(system: Log) -> None:
    log, ann, backup = start_region(system)
    barrier, lock = prepare(1, BARRIER), prepare(2, put(b"a"))
    for age_ms in BARRIER_GAP_MS - 1, BARRIER_GAP_MS, STUCK_MS - 1, STUCK_MS:
        backup.do(barrier)
        ann.do(put(b"a"), prepare(3, get(b"a")), Finish(3, 0))
        log.wait(age_ms)
        ann.expect(BUSY, lock, decide(2, put(b"a")))
        backup.do(Finish(1, 1))
        log.wait(BARRIER_GAP_MS - 1)
        backup.do(decide(5, BARRIER, participants=()))
        backup.attempt(barrier)
        log.wait(1)
        backup.attempt(barrier)
        backup.attempt(Finish(1, 0), elapsed_ms=3 * STUCK_MS)

    # A barrier keeps its place for as long as the locks in its way have lasted.
    ann.do(prepare(3, get(b"b")))
    log.wait(100)
    ann.do(lock)
    for period_ms in (
        200,
        400,
        BARRIER_PLACE_MS_MAX,
        BARRIER_STUCK_MS - BARRIER_PLACE_MS_MAX - 601,
        1,
    ):
        log.wait(period_ms)
        ann.attempt(prepare(4, put(b"c")))
        ann.do(Finish(4, 0))
        backup.attempt(barrier)
        ann.do(put(b"d"))
    ann.do(Finish(2, 1))


def many_decisions(system: Log) -> None:
    """Each account may take half of what the others have left."""
    log, ann, bob = start_region(system)
    with log.filling():
        for number in range(DECISIONS_MAX // 2 // ARRAY_LENGTH_MAX):
            ann.do(decide(100 + number, participants=tuple(range(1, ARRAY_LENGTH_MAX + 1))))
        ann.expect(REFUSED, decide(1, participants=(8,)))
        ann.do(decide(1, participants=()), notice(FORGET, 100, 1))
        bob.do(decide(2, participants=(8,)))
        ann.expect(REFUSED, decide(1, participants=(8,)))
        ann.do(notice(FORGET, 2, 8), decide(1, participants=(8,)))


def large_locks(system: Log) -> None:
    log, ann, bob = start_region(system)
    quarter = BYTES_MAX // 4
    with log.filling():
        ann.do(prepare(1, put(b"a", b"v" * quarter)), prepare(2, put(b"b", b"v" * quarter)))
        ann.expect(REFUSED, prepare(3))
        bob.do(prepare(3, put(b"c", b"v" * (quarter // 2))))
        eve = log.connect(b"eve")
        for size in 5_000, 5_001:  # a share is a half, so the total must be both even and odd
            eve.do(prepare(5, put(b"e", b"v" * size)))
            bob.reach_limit(REFUSED, lambda size: prepare(4, put(b"d", b"v" * size)), quarter)
            bob.do(Finish(4, 0), Finish(5, 0))
        ann.do(*(Finish(transaction, 0) for transaction in (1, 2, 3)))

    # Only the first two of these requests keep their places.
    ann.do(prepare(1, put(b"a")))
    long_keys = [
        key.ljust(KEY_BYTES_LIMIT) for key in numbered(b"", quarter // KEY_BYTES_LIMIT // 2)
    ]
    with log.filling():
        bob.expect(LOCKED, *(prepare(each, put(b"a"), *map(get, long_keys)) for each in (5, 6)))
        bob.expect(LOCKED, prepare(7, put(b"a")), prepare(8, put(b"a")))
        ann.expect(LOCKED, prepare(9, put(b"a")))
    ann.do(Finish(5, 0), Finish(6, 0))


def kept_results(system: Log) -> None:
    """A region keeps the result of a part that it has applied without the client."""
    log, ann, bob = start_region(system)
    for transaction, period_ms in (1, 0), (2, RESULT_MS - 1), (3, 1):
        log.wait(period_ms)
        ann.do(prepare(transaction, Increment(b"n", 1, 0, SHARDED)), notice(COMMIT, transaction))
    ann.do(notice(COMMIT, 3), put(b"large", b"v" * 250_000))
    with log.filling():
        for transaction, client in enumerate([ann] * 9 + [bob] * 5, 10):
            client.do(prepare(transaction, get(b"large")))
            log.propose(notice(COMMIT, transaction))
    ann.do(Delete(b"large", SHARDED))


def random_contention(system: Log) -> None:
    random = Random(1)
    log, ann, bob = start_region(system)
    clients = [ann, bob, log.connect(None), log.connect(None)]
    parts: list[tuple[Command, ...]] = [
        *((put(b"a/1"),), (put(b"b/1"),), (get(b"a/1"),), (get(b"a/1"), put(b"b/1")), (BARRIER,)),
        (put_expiring(b"a/2", 60, SHARDED), get(b"c/1")),
        (DeleteRange(b"a/2", b"b/1", SHARDED),),
        (Scan(b"b/2", b"", 0, 5, 0, space=SHARDED),),
        (PutStamped(b"c/", ((b"", b"", b"v", 0),), b"x", SHARDED),),
        (MoveFirst(b"c/0", b"c/1", b"c/2", 1, 0, SHARDED),),
    ]
    for _ in range(250):
        transaction = random.randrange(len(parts))
        part = parts[transaction]
        choices: list[Command] = [
            *[prepare(transaction, *part, epoch=REVOCABLE if transaction == 2 else EPOCH)] * 5,
            *(atomically(*part), atomically(*part), decide(transaction, *part, participants=())),
            *[Finish(random.choice([transaction, *log.machine.transactions.locks]), 1)] * 2,
            *(notice(ABORT, transaction), notice(COMMIT, transaction)),
        ]
        client, command = random.choice(clients), random.choice(choices)
        repetitions = random.choice((1, 1, OVERDUE_REFUSALS)) if type(command) is Prepare else 1
        elapsed_ms = random.choice((0, 0, 10, OVERDUE_MS, OVERDUE_MS, PLACE_MS // 2, PLACE_MS))
        log.append(*client.requests([command] * repetitions), elapsed_ms=elapsed_ms)


SCRIPTS = (
    participant,
    decider,
    queue,
    bans,
    barriers,
    many_decisions,
    large_locks,
    kept_results,
    random_contention,
)
