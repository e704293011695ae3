"""Session expiry, eviction and stored results."""

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.state import budget, sessions
from kvorum.kv.state.sessions import CLOCK_UPDATES, RESULT_OVERHEAD_BYTES, SESSION_IDLE_MS
from kvorum.messages.client import BatchResult, ErrorResponse, SessionOpened, WriteResponse
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import decode_meta
from kvorum.messages.payload import SessionOpen
from tests.kv.conftest import values_of
from tests.kv.state.conftest import FAR_FUTURE, append, apply, put, write


def test_reopening_a_session_keeps_its_state(machine):
    apply(machine, write(1, put(b"v")))

    opened, written = apply(machine, SessionOpen(7, FAR_FUTURE), write(2, append(b"w")))

    assert opened == SessionOpened(0, 7)
    assert written.through == 2
    assert len(machine.sessions) == 1


def test_the_least_recently_used_session_is_evicted_at_the_limit(machine, monkeypatch):
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 3)
    monkeypatch.setattr(sessions, "EVICTION_BATCH", 1)
    apply(
        machine,
        SessionOpen(8, FAR_FUTURE),
        SessionOpen(9, FAR_FUTURE),
        write(1, put(b"v"), session=7),
    )

    (opened,) = apply(machine, SessionOpen(10, FAR_FUTURE))
    unused, used = apply(machine, write(1, put(b"w"), session=8), write(2, put(b"x"), session=7))

    assert opened == SessionOpened(0, 10)
    assert unused == ErrorResponse(8, 1, ErrorCode.SESSION_EXPIRED, "")
    assert used.through == 2


def test_a_delayed_request_cannot_reopen_an_evicted_session(machine, monkeypatch):
    """Delayed writes behind it would execute twice."""
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 1)
    before_ms = machine.sessions.open_before_ms
    apply(machine, write(1, append(b"once")))
    apply(machine, SessionOpen(8, FAR_FUTURE))

    late = apply(machine, SessionOpen(7, before_ms), write(1, append(b"once")))

    assert [response.code for response in late] == [ErrorCode.SESSION_EXPIRED] * 2
    assert apply(machine, SessionOpen(9, machine.sessions.open_before_ms), elapsed_ms=1) == [
        ErrorResponse(0, 0, ErrorCode.SESSION_EXPIRED, "")
    ], "a deadline from before the eviction is refused"
    assert apply(machine, SessionOpen(9, machine.sessions.open_before_ms)) == [SessionOpened(0, 9)]


@pytest.mark.parametrize("limit", ["SESSIONS_MAX", "TOTAL_RESULT_BYTES_MAX"])
def test_an_eviction_invalidates_only_the_requests_that_could_be_the_same_clients(
    monkeypatch, limit
):
    monkeypatch.setattr(sessions, limit, 2 if limit == "SESSIONS_MAX" else RESULT_OVERHEAD_BYTES)
    table = sessions.Sessions()
    for session_id in (1, 2, 3):
        table.open(session_id, FAR_FUTURE, b"eve")
        session = table.use(session_id)
        assert session is not None
        table.record(session, BatchResult(1, 1, ()))
    assert table.get(1) is None

    table = sessions.Sessions.load(table.dump())

    assert not table.open(1, table.open_before_ms, b"eve")
    assert not table.open(1, table.open_before_ms, None)  # a copy from before she logged in
    assert table.open(4, table.open_before_ms, b"ann")


def test_sessions_are_evicted_when_their_total_results_are_too_large(machine, monkeypatch):
    monkeypatch.setattr(sessions, "TOTAL_RESULT_BYTES_MAX", 2 * RESULT_OVERHEAD_BYTES)
    apply(machine, SessionOpen(8, FAR_FUTURE), write(1, put(b"v")))

    apply(machine, write(1, put(b"w"), put(b"x"), session=8), write(1, put(b"y"), session=8))

    assert len(machine.sessions) == 2
    apply(machine, write(3, put(b"z"), session=8))
    (response,) = apply(machine, write(2, put(b"v")))
    assert response == ErrorResponse(7, 2, ErrorCode.SESSION_EXPIRED, "")


def test_the_sessions_with_the_largest_results_are_evicted_first(machine, monkeypatch):
    monkeypatch.setattr(sessions, "TOTAL_RESULT_BYTES_MAX", 2_500)
    apply(machine, write(1, put(bytes(1_000))))
    long = op.txn(then=[op.get("k")]).command

    for session_id in (8, 9, 10):
        apply(machine, SessionOpen(session_id, FAR_FUTURE), write(1, long, session=session_id))

    assert list(filter(machine.sessions.get, range(11))) == [7, 9, 10]


def test_an_idle_session_expires_on_the_replicated_clock(machine):
    apply(machine, SessionOpen(8, FAR_FUTURE))
    apply(machine, elapsed_ms=SESSION_IDLE_MS // 2)
    apply(machine, write(1, put(b"v"), session=8))
    apply(machine, elapsed_ms=SESSION_IDLE_MS * 3 // 4)

    idle, used = apply(machine, write(1, put(b"")), write(2, put(b"w"), session=8))

    assert idle.code == ErrorCode.SESSION_EXPIRED
    assert used.through == 2
    assert len(machine.sessions) == 1


def test_a_session_expires_promptly_when_the_clock_advances_in_small_steps(machine):
    part_ms = SESSION_IDLE_MS // CLOCK_UPDATES // 3
    passed_ms = 0
    while len(machine.sessions):
        apply(machine, elapsed_ms=part_ms)
        passed_ms += part_ms

    assert SESSION_IDLE_MS < passed_ms <= SESSION_IDLE_MS + part_ms


@pytest.mark.parametrize("delay_ms", [0, SESSION_IDLE_MS // 2])
def test_a_delayed_request_cannot_reopen_an_expired_session(machine, delay_ms):
    before_ms = machine.sessions.open_before_ms
    apply(machine, elapsed_ms=delay_ms)
    assert apply(machine, SessionOpen(8, before_ms)) == [SessionOpened(0, 8)]
    apply(machine, write(1, append(b"once"), session=8))
    while len(machine.sessions):
        apply(machine, elapsed_ms=60_000)

    late = apply(machine, SessionOpen(8, before_ms), write(1, append(b"once"), session=8))

    assert [response.code for response in late] == [ErrorCode.SESSION_EXPIRED] * 2
    assert values_of(machine.keyspaces[0]) == {b"k": b"once"}


BOUNDS = {
    "UNACKNOWLEDGED_MAX": 3,
    "RESULT_BYTES_MAX": 4 * RESULT_OVERHEAD_BYTES,
}
"""Each of these limits allows three requests."""


@pytest.mark.parametrize("bound", BOUNDS)
def test_a_session_with_too_many_unacknowledged_results_is_refused(machine, bound, monkeypatch):
    monkeypatch.setattr(sessions, bound, BOUNDS[bound])
    apply(machine, SessionOpen(8, FAR_FUTURE), write(1, put(b"v", b"other"), session=8))
    apply(machine, *(write(number, append(b"x")) for number in (1, 2, 3)))
    before = decode_meta(machine.meta())

    refused, out_of_order = apply(machine, write(4, append(b"y")), write(5, append(b"z")))

    assert refused == ErrorResponse(7, 4, ErrorCode.UNACKNOWLEDGED, "")
    assert out_of_order == ErrorResponse(7, 4, ErrorCode.OUT_OF_ORDER, "")
    after = decode_meta(machine.meta())
    assert (machine.keyspaces[0].get(b"k"), after) == (
        b"xxx",
        before._replace(state_hash=after.state_hash),
    )

    (again,) = apply(machine, write(3, append(b"x")))
    assert again.through == 3, "a duplicate is answered even at the limit"
    (accepted,) = apply(machine, write(4, append(b"y"), acknowledged_below=4))
    assert (accepted.through, machine.keyspaces[0].get(b"k")) == (4, b"xxxy")


def test_an_expired_session_releases_its_results(machine):
    apply(machine, write(1, put(b"v"), put(b"w")))
    assert machine.sessions.result_bytes > 0

    apply(machine, elapsed_ms=2 * SESSION_IDLE_MS)

    assert machine.sessions.result_bytes == 0


def test_an_empty_request_acknowledges_results(machine):
    apply(machine, write(1, put(b"v")))

    assert apply(machine, write(2, acknowledged_below=2)) == [WriteResponse(7, 1, 2, ())]
    assert machine.sessions.result_bytes == 0


def test_sessions_share_the_work_budget_of_an_entry(machine, monkeypatch):
    """Once the budget is spent, heavy operations wait, and light ones get a second budget."""
    monkeypatch.setattr(budget, "SESSION_STEPS_MAX", 2)
    monkeypatch.setattr(budget, "ENTRY_STEPS_MAX", 4)
    apply(machine, *(SessionOpen(session, FAR_FUTURE) for session in range(8, 13)))
    two_steps, heavy = op.keep_alive(1, 2).command, op.delete_prefix("k").command
    requests = [
        *(write(1, two_steps), write(2, two_steps), write(1, two_steps, session=8)),
        write(1, heavy, session=9),
        *(write(1, two_steps, session=session) for session in (10, 11, 12)),
    ]

    refused = [each.session for each in apply(machine, *requests) if type(each) is ErrorResponse]

    assert refused == [7, 9, 12]
    assert list(map(type, apply(machine, *requests))) == [WriteResponse] * len(requests)
