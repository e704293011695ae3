"""Leases in the system region, including the pins for their keys in sharded spaces."""

# mypy: disable-error-code="arg-type"

from kvorum.kv.commands.backups import ReissueLeases, RestoreLease
from kvorum.kv.commands.delete import Delete
from kvorum.kv.commands.leases import (
    ALL_KEYS,
    PAGE_BYTES,
    PAGE_KEYS,
    PAGE_LEASES,
    UNSHARDED_KEYS,
    Grant,
    ListLeases,
    Renew,
    Revoke,
    TimeToLive,
)
from kvorum.kv.commands.pins import DeletePinned, ListPinned, PinLease, PutPinned
from kvorum.kv.commands.put import KEEP_LEASE, KEEP_VALUE, MUST_EXIST, Put
from kvorum.kv.commands.spaces import CreateSpace, DropSpace
from kvorum.kv.state.leases import UNSAVED_RENEWALS_MAX
from kvorum.kv.state.machine import EXPIRED_KEYS_MAX
from kvorum.messages.client import KEY_BYTES_LIMIT
from kvorum.messages.errors import ErrorCode
from tests.formats.effects.recorder import Log
from tests.formats.effects.scripts.common import (
    MUCH,
    SHARDED,
    atomically,
    numbered,
    place_space,
    put_leased,
    sharded_space,
    with_nodes,
)


def grants_and_revocations(log: Log) -> None:
    log.append(first_id=100)
    log.append(first_id=500)
    client = log.connect(b"ann")
    client.do(Grant(0, 0), Grant(0, 1), Grant(103, 999), Grant(104, MUCH), Grant(103, 5))
    lease = client.do(Grant(0, 2_000))
    client.expect(ErrorCode.LEASE_NOT_FOUND, put_leased(b"a", 7))
    client.do(CreateSpace(b"kept", MUCH, MUCH), CreateSpace(b"dropped", MUCH, MUCH))
    for space in None, b"kept", b"dropped":
        client.do_many(put_leased(key, lease, space=space) for key in (b"a", b"b", b"c", b"d"))
    client.do(
        put_leased(b"a", lease), put_leased(b"b", 103), Put(b"c", b"v"), DropSpace(b"dropped")
    )
    pages = TimeToLive(lease), TimeToLive(lease, 0), TimeToLive(lease, 1, 1, b"c"), TimeToLive(7)
    client.do(atomically(*pages, ListLeases(0), ListLeases(103)))
    client.do(Revoke(lease), Revoke(lease), Renew((103, lease, 104)))
    client.do(atomically(Grant(0, 50), Grant(9, 50), put_leased(b"k", 9), Revoke(9), Grant(9, 60)))
    client.expect(
        ErrorCode.LEASE_NOT_FOUND, atomically(Grant(0, 5), Revoke(9), put_leased(b"k", 9))
    )
    client.do(Grant(0, 5))
    log.wait(1, 59, 1_000)


def expiry(log: Log) -> None:
    client = log.connect()

    def grant(*ttls_ms: int) -> None:
        for lease, ttl_ms in enumerate(ttls_ms, 1):
            client.do(atomically(Grant(lease, ttl_ms), put_leased(b"%d" % lease, lease)))

    grant(101, 100, 100, 100, 100)
    client.attempt(Renew((3,)), elapsed_ms=10)
    log.wait(89)
    log.append(elapsed_ms=1, renewed=(4, 77))
    log.wait(1, 8, 1, 89, 1)

    grant(100, 200)
    log.wait(50)
    log.elect()
    log.wait(99, 1)
    log.configure(lease_grace_ms=30)
    client.attempt(atomically(TimeToLive(2)), elapsed_ms=129)
    log.wait(1)
    log.configure(lease_grace_ms=0)

    # The first deadline of an ID must not end a lease that takes the ID later.
    grant(10, 100)
    client.do(Revoke(1), Revoke(2))
    grant(100, 10)
    log.wait(10, 89, 1)


def many_leases(log: Log) -> None:
    """An entry ends a limited number of leases and their keys."""
    client = log.connect()
    client.do_many([Grant(0, 10)] * (max(EXPIRED_KEYS_MAX, PAGE_LEASES) + 5))
    client.do(put_leased(b"a", 1), put_leased(b"b", 1), atomically(ListLeases(0)))
    log.wait(10, 0)

    client.do(Grant(1, MUCH), Grant(2, MUCH))
    client.do_many(put_leased(key, 1) for key in numbered(b"k", PAGE_KEYS))
    client.do(atomically(TimeToLive(1)), put_leased(b"z", 1), atomically(TimeToLive(1)), Revoke(1))
    long_keys = [key.ljust(KEY_BYTES_LIMIT) for key in numbered(b"", PAGE_BYTES // KEY_BYTES_LIMIT)]
    client.do_many(put_leased(key, 2) for key in (*long_keys, b"z"))
    client.do(atomically(TimeToLive(2)), Delete(long_keys[0]), put_leased(long_keys[0][:-1], 2))
    client.do(atomically(TimeToLive(2)))


def many_renewals(log: Log) -> None:
    """Beyond a limit, the oldest renewals are written to the index, and so change the hash."""
    client = log.connect()
    with log.filling():
        client.do_many([Grant(0, MUCH)] * (UNSAVED_RENEWALS_MAX + 1))
        log.append(elapsed_ms=1, renewed=tuple(range(1, UNSAVED_RENEWALS_MAX + 1)))
        client.do(Renew((UNSAVED_RENEWALS_MAX + 1,)))
        log.append(elapsed_ms=1, renewed=tuple(range(1, EXPIRED_KEYS_MAX + 1)))


def pins_and_reissues(log: Log) -> None:
    client = log.connect()
    client.do(sharded_space(), sharded_space(b"other"), CreateSpace(b"dropped", MUCH, MUCH))
    client.do(Grant(5, 100), Grant(1, 200), Grant(7, 300), PinLease(9, b"k", SHARDED))
    client.do(*(PinLease(5, key, SHARDED) for key in (b"m", b"m", b"c", b"x", b"n")))
    client.do(PinLease(5, b"a", b"other"), PinLease(1, b"a", b"other"))
    pages = atomically(TimeToLive(5, ALL_KEYS), TimeToLive(5, UNSHARDED_KEYS))
    client.do(pages, DropSpace(b"other"), pages, PinLease(5, b"a", SHARDED))
    client.do(put_leased(b"a", 5), put_leased(b"b", 7), put_leased(b"c", 7, space=b"dropped"))
    client.do(DropSpace(b"dropped"))
    log.wait(20)
    client.expect(ErrorCode.BAD_REQUEST, RestoreLease(0, 50))
    client.do(RestoreLease(20, 0), RestoreLease(21, 50, 7), RestoreLease(22, 50, 5))
    client.do(RestoreLease(1, 30), RestoreLease(23, 50, 99))
    log.wait(1)
    client.do(ReissueLeases(), ReissueLeases())
    log.wait(29, 1, 70, 200)


def pinned_keys(system: Log) -> None:
    operator = with_nodes(system, 3)
    log = system.start(place_space(operator))
    client = log.connect()

    def put(key: bytes, lease: int, pin: int, options: int = 0) -> PutPinned:
        return PutPinned(key, b"pin %d" % pin, lease, pin, options, SHARDED)

    def keys_of(lease: int, pin: int, start: bytes = b"", end: bytes = b"z") -> None:
        client.do(atomically(ListPinned(start, end, lease, pin, SHARDED)))

    operator.expect(ErrorCode.WRONG_REGION, DeletePinned(1, 5))
    operator.expect(ErrorCode.WRONG_REGION, atomically(ListPinned(b"a", b"z", 1, 5)))
    operator.expect(ErrorCode.LEASE_NOT_FOUND, PutPinned(b"k", b"v", 1, 5, 0))
    client.expect(ErrorCode.LEASE_NOT_FOUND, put(b"a", 1, 0))
    client.expect(ErrorCode.KEY_NOT_FOUND, put(b"a", 1, 5, MUST_EXIST))
    client.do(put(b"a", 1, 5), put(b"b", 1, 5), put(b"c", 1, 5), put(b"d", 2, 6), put(b"e", 0, 5))
    client.do(put(b"b", 1, 7), put(b"c", 2, 6, KEEP_VALUE), put(b"d", 3, 8, KEEP_LEASE))
    keys_of(1, 5)
    keys_of(2, 6, b"d")
    keys_of(2, 6, b"d", b"d")
    keys_of(0, 5)
    client.do(DeletePinned(1, 5), DeletePinned(2, 6, 3, 8), DeletePinned(2, 6))
    log.propose(DeletePinned(3, 8), DeletePinned(1, 7))

    client.do_many(put(key, 4, 9) for key in numbered(b"k", PAGE_KEYS + 1))
    keys_of(4, 9)
    long_keys = [key.ljust(KEY_BYTES_LIMIT) for key in numbered(b"", PAGE_BYTES // KEY_BYTES_LIMIT)]
    client.do_many(put(key, 5, 10) for key in (*long_keys, b"y"))
    keys_of(5, 10)


SCRIPTS = grants_and_revocations, expiry, many_leases, many_renewals, pins_and_reissues, pinned_keys
