"""Which sessions a long entry pauses, and until when."""

import pytest

from kvorum import op
from kvorum.kv.commands import encode
from kvorum.kv.region.applier import EntryCost
from kvorum.kv.region.pauses import LONG_STEPS, Pauses
from kvorum.kv.region.proposals import Pending
from kvorum.messages.payload import SessionWrite

ACCOUNT, SESSIONS = b"app", (1, 2, 3)
WRITES = (encode(op.increment("hits").command),)


def apply_entry(pauses: Pauses, steps: dict[int, int], began_ms: int, ended_ms: int) -> None:
    """Report an entry with the given work of each session, for which another user has waited."""
    by_request = {(session, 1): its_steps for session, its_steps in steps.items()}
    cost = EntryCost(ended_ms - began_ms, sum(steps.values()), by_request)
    writes = [
        Pending(b"", ACCOUNT, session, 1, 0, 0, SessionWrite(session, 1, 1, WRITES))
        for session in steps
    ]
    pauses.on_long_entry(cost, writes, [b"other"], ended_ms)


def paused_at(pauses: Pauses, now_ms: int) -> list[int]:
    return [session for session in SESSIONS if pauses.delays(ACCOUNT, session, WRITES, now_ms)]


def test_the_session_that_did_most_pauses_for_the_work_of_its_whole_account():
    pauses = Pauses()

    apply_entry(pauses, {1: LONG_STEPS // 4, 2: LONG_STEPS // 2, 3: LONG_STEPS // 4}, 0, 100)

    assert (paused_at(pauses, 299), paused_at(pauses, 300)) == ([2], [])


@pytest.mark.parametrize(
    ("session", "began_ms", "paused", "until_ms"),
    [
        (1, 100, [1], 500),
        (2, 100, [1, 2, 3], 500),
        (2, 299, [1, 2, 3], 599),
        (2, 300, [2], 600),
    ],
    ids=["same session", "another session", "ends after the pause", "begins after the pause"],
)
def test_an_entry_that_begins_during_a_pause_extends_it(session, began_ms, paused, until_ms):
    pauses = Pauses()
    apply_entry(pauses, {1: LONG_STEPS}, 0, 100)

    apply_entry(pauses, {session: LONG_STEPS}, began_ms, began_ms + 100)

    assert (paused_at(pauses, until_ms - 1), paused_at(pauses, until_ms)) == (paused, [])


def test_a_pause_of_the_whole_account_does_not_narrow_again():
    pauses = Pauses()

    for number, session in enumerate([1, 2, 2]):
        apply_entry(pauses, {session: LONG_STEPS}, 100 * number, 100 * (number + 1))

    assert paused_at(pauses, 699) == [1, 2, 3]
