"""kv/state/sessions.py: whose writes a session takes, how long it lasts, and what it keeps."""

import pytest

from kvorum.kv.client import op
from kvorum.kv.state import sessions, work
from kvorum.kv.state.sessions import CLOCK_STEPS, RESULT_BYTES, SESSION_IDLE_MS
from kvorum.messages.client import ErrorResponse, SessionOpened, WriteResponse
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import decode_meta
from kvorum.messages.payload import SessionOpen
from tests.kv.conftest import values_of
from tests.kv.state.conftest import EARLY, append, apply, put, write


def test_a_session_that_is_opened_again_goes_on(machine):
    """A clerk that did not hear the answer asks again, under the same number."""
    apply(machine, write(1, put(b"v")))

    opened, written = apply(machine, SessionOpen(7, EARLY), write(2, append(b"w")))

    assert opened == SessionOpened(0, 7)
    assert written.through == 2
    assert len(machine.sessions) == 1


def test_at_the_bound_the_longest_unused_session_makes_room(machine, monkeypatch):
    """O3: else clients that come and go would shut out all others for an hour."""
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 3)
    monkeypatch.setattr(sessions, "FORGOTTEN_AT_ONCE", 1)
    apply(machine, SessionOpen(8, EARLY), SessionOpen(9, EARLY), write(1, put(b"v"), session=7))

    (opened,) = apply(machine, SessionOpen(10, EARLY))
    unused, used = apply(machine, write(1, put(b"w"), session=8), write(2, put(b"x"), session=7))

    assert opened == SessionOpened(0, 10)
    assert unused == ErrorResponse(8, 1, ErrorCode.SESSION_EXPIRED, "")
    assert used.through == 2


def test_a_session_that_made_room_is_not_opened_by_a_late_request(machine, monkeypatch):
    """C2: late writes behind it would be executed a second time."""
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 1)
    before_ms = machine.sessions.open_before_ms
    apply(machine, write(1, append(b"once")))
    apply(machine, SessionOpen(8, EARLY))

    late = apply(machine, SessionOpen(7, before_ms), write(1, append(b"once")))

    assert [answer.reason for answer in late] == [ErrorCode.SESSION_EXPIRED] * 2
    assert apply(machine, SessionOpen(9, machine.sessions.open_before_ms), elapsed_ms=1) == [
        ErrorResponse(0, 0, ErrorCode.SESSION_EXPIRED, "")
    ], "what was told before that moment opens none"
    assert apply(machine, SessionOpen(9, machine.sessions.open_before_ms)) == [SessionOpened(0, 9)]


def test_results_of_all_make_room_as_well(machine, monkeypatch):
    """The session whose request is executed keeps its own."""
    monkeypatch.setattr(sessions, "RESULT_BYTES_MAX_OF_ALL", 2 * RESULT_BYTES)
    apply(machine, SessionOpen(8, EARLY), write(1, put(b"v")))

    apply(machine, write(1, put(b"w"), put(b"x"), session=8), write(1, put(b"y"), session=8))

    assert len(machine.sessions) == 2
    apply(machine, write(3, put(b"z"), session=8))
    (gone,) = apply(machine, write(2, put(b"v")))
    assert gone == ErrorResponse(7, 2, ErrorCode.SESSION_EXPIRED, "")


def test_a_client_that_hoards_results_loses_its_own_sessions(machine, monkeypatch):
    """Those of others were used earlier, but to forget them would make no room."""
    monkeypatch.setattr(sessions, "RESULT_BYTES_MAX_OF_ALL", 2_500)
    apply(machine, write(1, put(bytes(1_000))))
    long = op.txn(then=[op.get("k")]).command

    for hoarder in (8, 9, 10):
        apply(machine, SessionOpen(hoarder, EARLY), write(1, long, session=hoarder))

    assert [session.number for session in machine.sessions.latest(9)] == [10, 9, 7]


def test_an_idle_session_expires_by_replicated_time_alone(machine):
    """S1, S4: what leaders wrote into the log, so it is the same on every server."""
    apply(machine, SessionOpen(8, EARLY))
    apply(machine, elapsed_ms=SESSION_IDLE_MS // 2)
    apply(machine, write(1, put(b"v"), session=8))
    apply(machine, elapsed_ms=SESSION_IDLE_MS * 3 // 4)

    idle, used = apply(machine, write(1, put(b"")), write(2, put(b"w"), session=8))

    assert idle.reason == ErrorCode.SESSION_EXPIRED
    assert used.through == 2
    assert len(machine.sessions) == 1


def test_a_session_expires_as_soon_as_the_clock_says_so(machine):
    """However little time each entry brings."""
    part_ms = SESSION_IDLE_MS // CLOCK_STEPS // 3
    passed_ms = 0
    while len(machine.sessions):
        apply(machine, elapsed_ms=part_ms)
        passed_ms += part_ms

    assert SESSION_IDLE_MS < passed_ms <= SESSION_IDLE_MS + part_ms


@pytest.mark.parametrize("asked_after_ms", [0, SESSION_IDLE_MS // 2])
def test_a_late_request_does_not_open_an_expired_session_again(machine, asked_after_ms):
    """C2: the writes behind it, held up as long, would be executed a second time."""
    before_ms = machine.sessions.open_before_ms
    apply(machine, elapsed_ms=asked_after_ms)
    assert apply(machine, SessionOpen(8, before_ms)) == [SessionOpened(0, 8)]
    apply(machine, write(1, append(b"once"), session=8))
    while len(machine.sessions):
        apply(machine, elapsed_ms=60_000)

    late = apply(machine, SessionOpen(8, before_ms), write(1, append(b"once"), session=8))

    assert [answer.reason for answer in late] == [ErrorCode.SESSION_EXPIRED] * 2
    assert values_of(machine.store) == {b"k": b"once"}


BOUNDS = {
    "EXECUTED_MAX": 3,
    "RESULT_BYTES_MAX": 4 * RESULT_BYTES,
}
"""Each with room for three requests."""


@pytest.mark.parametrize("bound", BOUNDS)
def test_a_request_whose_results_find_no_room_changes_nothing(machine, bound, monkeypatch):
    """O3: a clerk that acknowledges nothing is refused, not remembered without end."""
    monkeypatch.setattr(sessions, bound, BOUNDS[bound])
    apply(machine, SessionOpen(8, EARLY), write(1, put(b"v", b"other"), session=8))
    apply(machine, *(write(number, append(b"x")) for number in (1, 2, 3)))
    before = decode_meta(machine.meta())

    refused, ahead = apply(machine, write(4, append(b"y")), write(5, append(b"z")))

    assert refused == ErrorResponse(7, 4, ErrorCode.UNACKNOWLEDGED, "")
    assert ahead == ErrorResponse(7, 4, ErrorCode.OUT_OF_ORDER, "")
    after = decode_meta(machine.meta())
    assert (machine.store.get(b"k"), after) == (b"xxx", before._replace(state_hash=after[3]))

    (again,) = apply(machine, write(3, append(b"x")))
    assert again.through == 3, "what was executed is answered, room or not"
    (taken,) = apply(machine, write(4, append(b"y"), below=4))
    assert (taken.through, machine.store.get(b"k")) == (4, b"xxxy")


def test_an_expired_session_keeps_no_room(machine):
    """Else the bound of all would be reached by clerks that are long gone."""
    apply(machine, write(1, put(b"v"), put(b"w")))
    assert machine.sessions.result_bytes > 0

    apply(machine, elapsed_ms=2 * SESSION_IDLE_MS)

    assert machine.sessions.result_bytes == 0


def test_a_clerk_may_acknowledge_without_writing(machine):
    """So an idle one need not be remembered for more than its last number."""
    apply(machine, write(1, put(b"v")))

    assert apply(machine, write(2, below=2)) == [WriteResponse(7, 1, 2, ())]
    assert machine.sessions.result_bytes == 0


def test_sessions_share_the_work_of_an_entry(machine, monkeypatch):
    """K6: one that has had its share leaves the rest to others; the next entry begins anew."""
    monkeypatch.setattr(work, "SESSION_STEPS_MAX", 2)
    monkeypatch.setattr(work, "ENTRY_STEPS_MAX", 4)
    apply(machine, SessionOpen(8, EARLY), SessionOpen(9, EARLY))
    two_steps = op.keep_alive(1, 2).command
    asked = [write(at, two_steps, session=of) for of, at in ((7, 1), (7, 2), (8, 1), (9, 1))]

    assert list(map(type, apply(machine, *asked))) == [
        WriteResponse,
        ErrorResponse,
        WriteResponse,
        ErrorResponse,
    ]
    assert list(map(type, apply(machine, *asked))) == [WriteResponse] * 4
