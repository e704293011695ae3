"""Quotas, alarms, and what a full store still accepts."""

# mypy: disable-error-code="arg-type"

from functools import partial

from kvorum.kv.commands.alarms import SetAlarm
from kvorum.kv.commands.command import Command
from kvorum.kv.commands.compact import Compact
from kvorum.kv.commands.delete import Delete, DeleteRange
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.leases import Grant, Renew, Revoke
from kvorum.kv.commands.pins import PinLease, PutPinned
from kvorum.kv.commands.put import KEEP_LEASE, NO_HEADROOM, Append, Put, PutWithOptions
from kvorum.kv.commands.sequences import DeleteFirst, MoveFirst, PutStamped
from kvorum.kv.commands.spaces import CreateSpace, DropSpace
from kvorum.kv.commands.transaction import PutMany, Transaction
from kvorum.kv.commands.ttl import Expire
from kvorum.kv.state.headroom import BRIEF_TTL_MS, LEASE_BYTES_MAX
from kvorum.kv.state.system import ALARMS_MAX
from kvorum.messages.access import OPERATOR, USERS
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import CORRUPT, NOSPACE
from kvorum.messages.payload import Quotas
from tests.formats.effects.recorder import Log
from tests.formats.effects.scripts.common import (
    MUCH,
    SHARDED,
    atomically,
    put_expiring,
    put_leased,
    sharded_space,
)


def claim(lease: int, size: int, ttl_ms: int = MUCH) -> Transaction:
    """Return a write that grants a lease, and attaches a value of this size to it."""
    return atomically(Grant(lease, ttl_ms), put_leased(b"%d" % lease, lease, b"v" * size))


def alarms(log: Log) -> None:
    client = log.connect()
    client.do(SetAlarm(CORRUPT, 5, 1), SetAlarm(CORRUPT, 5, 1), Put(b"k", b"v"), Put(b"k", b"w"))
    client.do(SetAlarm(CORRUPT, -1, 1), SetAlarm(CORRUPT, 6, 0))
    log.append(is_over_quota=True)
    log.append(is_over_quota=True)
    client.expect(ErrorCode.QUOTA_EXCEEDED, Put(b"k", b""))
    client.do(Compact(2), SetAlarm(NOSPACE, 7, 1), Grant(1, 5), SetAlarm(NOSPACE, 0, 0))
    client.expect(ErrorCode.QUOTA_EXCEEDED, Put(b"k", b""))
    client.do(SetAlarm(NOSPACE, 7, 0), Put(b"k", b"v"), Compact(3), Grant(2, 5, NO_HEADROOM))
    client.do(Grant(3, 5))
    client.do_many(SetAlarm(9, member, 1) for member in range(ALARMS_MAX - 2))
    client.expect(ErrorCode.TOO_LARGE, SetAlarm(9, -1, 1))
    client.do(SetAlarm(9, 0, 1), SetAlarm(9, -1, 0))


def leases_per_user(log: Log) -> None:
    log.configure(quotas=Quotas(leases_per_user=2))
    for lease, user in (10, b"ann"), (20, None):
        client = log.connect(user)
        client.expect(ErrorCode.LEASE_QUOTA_EXCEEDED, atomically(*[Grant(0, 50)] * 3))
        client.do(Grant(lease, 50), Grant(lease + 1, 100), Grant(lease, 50), Renew((lease,)))
        client.expect(ErrorCode.LEASE_QUOTA_EXCEEDED, Grant(0, 50))
        client.do(atomically(Revoke(lease), Grant(0, 50)))
    ann = log.connect(b"ann")
    ann.expect(ErrorCode.LEASE_QUOTA_EXCEEDED, atomically(Revoke(21), Grant(0, 50)))
    log.connect(OPERATOR).do(*[Grant(0, 50)] * 3)
    log.wait(50)
    ann.do(Grant(0, 50))
    ann.expect(ErrorCode.LEASE_QUOTA_EXCEEDED, Grant(0, 50))


def bytes_per_space(log: Log) -> None:
    client = log.connect(b"ann")
    exceeded = ErrorCode.SPACE_QUOTA_EXCEEDED
    client.do(CreateSpace(b"other", MUCH, MUCH), CreateSpace(USERS, MUCH, MUCH), Grant(1, MUCH))
    log.configure(quotas=Quotas(bytes_per_space=100))
    client.reach_limit(exceeded, lambda size: Put(b"k", b"v" * size), 200)
    client.reach_limit(exceeded, lambda size: Put(b"k", b"v" * size, b"other"), 200)
    client.expect(exceeded, Append(b"k", b"v"), Increment(b"n", 1), PutMany((b"a",), (b"",)))
    client.do(Put(b"k", b"v" * 200, USERS), put_leased(b"l", 1), Put(b"k", b"w" * 99))
    client.expect(exceeded, PutWithOptions(b"m", b"v", 1, 0, NO_HEADROOM))
    client.expect(exceeded, atomically(put_leased(b"m", 1), Put(b"n", b"", b"other"), Delete(b"x")))
    client.do(atomically(put_leased(b"m", 1), put_leased(b"m", 1, space=b"other")), Revoke(1))
    log.configure(quotas=Quotas(bytes_per_space=1))
    client.do(Put(b"k", b"v" * 50), Delete(b"k"), Put(b"k", b""))
    client.expect(exceeded, Put(b"k", b"v"))


def full_store(log: Log) -> None:
    """Tries each kind of write alone, beside a leased put, and beside a delete that makes room."""
    client = log.connect(b"ann")
    client.do(CreateSpace(USERS, MUCH, MUCH), sharded_space())
    writes: list[Command] = [
        *(Put(b"a", b""), Put(b"new", b"v"), Append(b"a", b"v"), PutMany((b"a", b"b"), (b"", b""))),
        *(Increment(b"n", 1), Expire(b"a", 50), put_expiring(b"a", 50), put_leased(b"new", 1)),
        *(PutWithOptions(b"l", b"longer", 0, 0, KEEP_LEASE), PutWithOptions(b"new", b"", 1, 50, 0)),
        *(PutWithOptions(b"new", b"", 1, 0, NO_HEADROOM), PutPinned(b"new", b"v", 1, 5, 0)),
        *(Grant(2, 50), Grant(2, 50, NO_HEADROOM), PinLease(1, b"k", SHARDED), Renew((1,))),
        *(PutStamped(b"q/", ((b"", b"", b"v", 0),), b""), MoveFirst(b"a", b"b", b"c", 1)),
        *(Put(b"k", b"v", USERS), PutMany((b"k", b"l"), (b"v", b"v"), USERS)),
        *(CreateSpace(b"s", 1, 1), DropSpace(b"s")),
    ]
    cases = [
        case
        for write in writes
        for case in (
            write,
            atomically(write, put_leased(b"m", 1)),
            atomically(Delete(b"room"), write),
        )
    ]
    deletions = DeleteRange(b"room", b"s"), DeleteFirst(b"room", b"s", 1), Revoke(1)
    cases += [atomically(deletion, Put(b"new", b"")) for deletion in deletions]
    reset = atomically(
        *(DeleteRange(b"", b""), Revoke(1), Revoke(2), Grant(1, MUCH), put_leased(b"l", 1, b"vvv")),
        *(Put(b"a", b"value"), Put(b"room", b"v" * 100)),
    )
    for case in cases:
        client.attempt(reset)
        client.attempt(case, full=ErrorCode.DISK_FULL)

    client.do(reset, SetAlarm(NOSPACE, 0, 1))
    full = ErrorCode.QUOTA_EXCEEDED
    client.reach_limit(full, lambda size: atomically(Delete(b"room"), Put(b"a", b"v" * size)), 200)
    client.do(put_leased(b"m", 1, b"v" * 50), put_leased(b"m", 1, b"v" * 40))
    client.expect(full, atomically(Delete(b"m"), Put(b"n", b"")))
    client.reach_limit(
        full,
        lambda size: atomically(Delete(b"a"), Put(b"b", b"v" * size), put_leased(b"n", 1)),
        200,
    )
    client.do(atomically(Delete(b"l"), put_leased(b"o", 1, b"vvv")))
    client.do(Delete(b"m"), SetAlarm(NOSPACE, 0, 0), Put(b"n", b"v"), Revoke(1))


def headroom_of_a_session(log: Log) -> None:
    client = log.connect(b"ann")
    full = ErrorCode.QUOTA_EXCEEDED
    client.do(SetAlarm(NOSPACE, 0, 1))
    for lease in range(1, 5):  # the limit of a lease stops three, and that of the session the last
        client.reach_limit(full, partial(claim, lease), LEASE_BYTES_MAX)
    client.do(put_leased(b"4", 4))
    client.reach_limit(full, lambda size: put_leased(b"4", 4, b"v" * size), LEASE_BYTES_MAX)

    # Small claims that end soon may also use the other half of the headroom.
    client.expect(full, claim(5, 0, BRIEF_TTL_MS + 1))
    client.reach_limit(full, partial(claim, 5, ttl_ms=BRIEF_TTL_MS), LEASE_BYTES_MAX)
    client.expect(full, atomically(claim(6, 0, BRIEF_TTL_MS), claim(7, 0)))
    client.do(atomically(Delete(b"none"), claim(6, 0)))
    _, (value,) = client.do(atomically(Get(b"1")))
    client.expect(full, put_leased(b"1", 1, value + b"v"))
    client.do(put_leased(b"1", 1, value))
    client.do(atomically(Revoke(1), claim(7, 100)))
    log.wait(BRIEF_TTL_MS)


def headroom_of_a_user(log: Log) -> None:
    """A user may hold as much as it leaves free. The operator has no such limit."""
    full = ErrorCode.QUOTA_EXCEEDED
    with log.filling():
        log.configure(full=ErrorCode.QUOTA_EXCEEDED)
        for user in OPERATOR, None, b"ann":
            clients = [log.connect(user) for _ in range(17)]
            leases = range(1, 35)
            for lease, client in zip(leases[:-1], clients * 2, strict=False):
                client.do(claim(lease, 15_000))
            last = log.connect(user)
            last.reach_limit(full, partial(claim, leases[-1]), LEASE_BYTES_MAX)
            last.do(atomically(*map(Revoke, leases)))


SCRIPTS = (
    alarms,
    leases_per_user,
    bytes_per_space,
    full_store,
    headroom_of_a_session,
    headroom_of_a_user,
)
