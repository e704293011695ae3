"""Invariants that hold after every event; a violation is our bug.

They stay on in production, since going on after a violation could turn a bug into lost data. Each
function of raft/core.py ends with check(), which costs 0.2 us.
"""

from collections.abc import Callable
from functools import wraps
from typing import Concatenate, ParamSpec, TypeVar

from ..messages.peer import NOBODY
from .state.record import CANDIDATE, LEADER, Raft

Event = ParamSpec("Event")
Answer = TypeVar("Answer")


def checked(
    on_event: Callable[Concatenate[Raft, Event], Answer],
) -> Callable[Concatenate[Raft, Event], Answer]:
    """The same function, followed by check()."""

    @wraps(on_event)
    def on_event_checked(raft: Raft, /, *args: Event.args, **named: Event.kwargs) -> Answer:
        answer = on_event(raft, *args, **named)
        check(raft)
        return answer

    return on_event_checked


def check(raft: Raft) -> None:
    """Assert that indexes are in order and never fall, and that the state fits the role.

    This is one function because three take 0.5 us instead of 0.2, and a write is 17 events.
    """
    log, role = raft.log, raft.role
    truncated, stable, last = log.truncated_index, log.stable_index, log.last_index
    applied, handed, commit = raft.last_applied, raft.applying_index, raft.commit_index
    assert truncated <= raft.saved_index <= applied, "compacted past the state"
    assert applied <= handed <= commit, "applied past the commit"
    assert commit <= last, "committed past the log"
    assert truncated <= stable <= last, "durable past the log"
    assert handed <= stable, "applied what the disk does not hold"
    term, voted_for = raft.current_term, raft.voted_for
    marks = (term, commit, applied, voted_for)
    if marks != raft.checked:
        _check_monotone(raft, raft.checked or marks)
        raft.checked = marks
    if role is LEADER:
        assert raft.leader_id == raft.server_id
        assert raft.durable_term == term and raft.durable_vote == voted_for
    else:
        assert not raft.progress and not raft.read_rounds and not raft.transferee
        assert raft.leader_id != raft.server_id
    if role is LEADER or role is CANDIDATE:
        assert voted_for == raft.server_id


def _check_monotone(raft: Raft, before: tuple[int, ...]) -> None:
    """D8: term, commit and applied index never fall; within a term the vote never changes."""
    term, commit_index, last_applied, voted_for = before
    assert raft.current_term >= term, "the term fell"
    assert raft.commit_index >= commit_index, "the commit index fell"
    assert raft.last_applied >= last_applied, "the applied index fell"
    if raft.current_term == term and voted_for != NOBODY:
        assert raft.voted_for == voted_for, "voted twice in one term"
