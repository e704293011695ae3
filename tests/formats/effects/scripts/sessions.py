"""Exactly-once execution, and every way in which a session ends."""

# mypy: disable-error-code="arg-type"

from msgspec.structs import replace

from kvorum.kv.commands.get import Get
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.noop import Noop
from kvorum.kv.commands.put import Put
from kvorum.kv.state.sessions import (
    EVICTION_BATCH,
    RESULT_BYTES_MAX,
    RESULT_OVERHEAD_BYTES,
    SESSION_IDLE_MS,
    SESSIONS_MAX,
    TOTAL_RESULT_BYTES_MAX,
    UNACKNOWLEDGED_MAX,
)
from kvorum.messages.access import OPERATOR
from kvorum.messages.errors import ErrorCode
from kvorum.messages.payload import REQUESTS_MAX, AuditedWrite, Quotas, SessionOpen
from tests.formats.effects.recorder import Client, Log
from tests.formats.effects.scripts.common import atomically

COUNT = Increment(b"n", 1)


def retries(log: Log) -> None:
    client = log.connect()
    first = client.request(COUNT, COUNT, acknowledge=False)
    log.append(first, first)
    log.append(first, log.opening(client.session, OPERATOR))
    log.append(client.request(COUNT, Put(b"k", b"v"), skip=-1, acknowledge=False))
    assert log.append(client.request(COUNT, skip=1, acknowledge=False)) == [ErrorCode.OUT_OF_ORDER]
    log.append(client.request(COUNT, acknowledge=False))
    for below in range(2, 6):
        log.append(replace(first, acknowledged_below=below))
    log.append(client.request(COUNT), client.request(skip=1, acknowledge=False))
    log.append(client.request())
    write = client.request(COUNT, Increment(b"k", 1))
    log.append(AuditedWrite(write.session, write.first_sequence, 1, write.operations, b"", 5, "a"))
    Client(log, 99, OPERATOR).expect(ErrorCode.SESSION_EXPIRED, COUNT)


def expiry(log: Log) -> None:
    active, idle = log.connect(), log.connect()
    punctual, late = log.opening(8, b"ann"), log.opening(9, b"ann")
    assert log.append(punctual, elapsed_ms=SESSION_IDLE_MS // 2) == [ErrorCode.OK]
    assert log.append(late, elapsed_ms=1) == [ErrorCode.SESSION_EXPIRED]
    log.wait(SESSION_IDLE_MS // 2 - 1)
    active.do(COUNT)
    log.wait(1)
    idle.expect(ErrorCode.SESSION_EXPIRED, COUNT)
    log.wait(SESSION_IDLE_MS - 1, 1)

    client = log.connect()
    client.do(COUNT)
    codes = log.append(client.request(COUNT), log.opening(10, None), ends_sessions=True)
    assert codes == [ErrorCode.SESSION_EXPIRED] * 2
    log.wait(1)
    log.connect(None).do(COUNT)


def quota(log: Log) -> None:
    """A user's least recently used session makes way, and a delayed request cannot reopen it."""
    log.configure(quotas=Quotas(sessions_per_user=2))
    for user in OPERATOR, b"ann", b"bob", None:
        log.wait(1)
        older, newer = log.connect(user), log.connect(user)
        if user == b"ann":
            older.attempt(COUNT, elapsed_ms=1)
        delayed = log.opening(older.session + 100, user)
        log.connect(user)
        log.append(delayed)
        log.append(log.opening(older.session + 200, b"other %d" % older.session))
        log.append(log.opening(older.session + 300, None))
        log.append(older.request(COUNT), newer.request(COUNT))
    log.wait(1)
    log.configure(quotas=Quotas(sessions_per_user=1))
    log.connect(b"ann")


def full_table(log: Log) -> None:
    """The user with the most sessions loses its oldest ones. The name decides a tie."""
    tied = [b"ann", None, b"bob"] * (SESSIONS_MAX // 3)
    users = tied + [b"eve"] * (SESSIONS_MAX - len(tied))
    delayed_ms = log.machine.sessions.open_before_ms
    requests = [SessionOpen(session, delayed_ms, user) for session, user in enumerate(users, 1)]
    with log.filling():
        for first in range(0, SESSIONS_MAX, REQUESTS_MAX):
            log.append(*requests[first : first + REQUESTS_MAX])
        log.wait(1)
        newer = [log.opening(SESSIONS_MAX + at, b"eve") for at in range(1, EVICTION_BATCH + 2)]
        for openings in newer[:1], newer[1:-1], newer[-1:]:
            log.append(*openings)
        oldest = enumerate(users[: 3 * EVICTION_BATCH + 3], 1)
        log.append(*(Client(log, session, user).request() for session, user in oldest))
        assert log.append(requests[1], requests[2]) == [ErrorCode.SESSION_EXPIRED] * 2


def unacknowledged_results(log: Log) -> None:
    client = log.connect()
    puts = [Put(b"k", b"v")] * (UNACKNOWLEDGED_MAX + 1)
    codes = log.append(*client.requests(puts, acknowledge=False))
    assert codes[-2:] == [ErrorCode.OK, ErrorCode.UNACKNOWLEDGED]

    # With the reserve for one more write, four of these results fill the session exactly.
    for excess, code in (0, ErrorCode.OK), (1, ErrorCode.UNACKNOWLEDGED):
        sizes = [RESULT_BYTES_MAX // 4] * 3 + [
            RESULT_BYTES_MAX // 4 - 2 * RESULT_OVERHEAD_BYTES + excess
        ]
        holder = log.connect()
        hold_results(client, [holder] * 4, sizes)
        assert log.append(holder.request(Noop(), acknowledge=False)) == [code]


def results_of_all_sessions(log: Log) -> None:
    """Beyond the limit, the user with the most results loses its largest sessions."""
    writer = log.connect()
    size = RESULT_BYTES_MAX // 4
    with log.filling():
        anns = [log.connect(b"ann") for _ in range(20)]
        bobs = [log.connect(b"bob") for _ in range(7)]
        holders = anns * 2 + anns[5:8] + bobs * 3
        assert len(holders) * size == TOTAL_RESULT_BYTES_MAX
        hold_results(writer, [*holders, anns[0]], [size] * (len(holders) + 1))
        assert log.machine.sessions.result_bytes == TOTAL_RESULT_BYTES_MAX * 7 // 8
        hold_results(writer, [log.connect(b"bob") for _ in range(8)], [size] * 7 + [size + 1])
        log.append(*(client.request() for client in anns + bobs))
    log.wait(1)


def hold_results(writer: Client, holders: list[Client], sizes: list[int]) -> None:
    """Make each holder keep one more result, which counts as exactly that many bytes."""
    overhead = 2 * RESULT_OVERHEAD_BYTES + 40  # the rest is that of a transaction's result
    for size in sorted(set(sizes)):
        writer.do(Put(b"%d" % size, b"v" * (size - overhead)))
    writer.log.append(writer.request())
    for holder, size in zip(holders, sizes, strict=True):
        read = holder.request(atomically(Get(b"%d" % size)), acknowledge=False)
        assert holder.log.append(read) == [ErrorCode.OK]


SCRIPTS = retries, expiry, quota, full_table, unacknowledged_results, results_of_all_sessions
