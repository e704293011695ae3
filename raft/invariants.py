"""Invariants that are asserted before any output leaves the Raft core.

The checks stay enabled in production, because continuing after a violation could turn a bug into
data loss.
"""

from ..messages.peer import NOBODY
from .state.record import CANDIDATE, LEADER, Raft


def check(raft: Raft) -> None:
    """Assert Raft's invariants on this server's log indexes, term, vote and role."""
    log, role = raft.log, raft.role
    truncated, stable, last = log.truncated_index, log.stable_index, log.last_index
    applied, applying, commit = raft.last_applied, raft.applying_index, raft.commit_index
    assert truncated <= raft.saved_index <= applied, "log compacted past the saved state"
    assert applied <= applying <= commit, "applied past the commit index"
    assert commit <= last, "commit index past the end of the log"
    assert truncated <= stable <= last, "stable index outside the log"
    assert applying <= stable, "applied an entry that is not durable"
    term, voted_for = raft.current_term, raft.voted_for
    current = (term, commit, applied, voted_for)
    if current != raft.checked:
        _check_monotone(raft, raft.checked or current)
        raft.checked = current
    if role is LEADER:
        assert raft.leader_id == raft.server_id
        assert raft.durable_term == term and raft.durable_vote == voted_for
    else:
        assert not raft.progress and not raft.read_rounds and not raft.transferee
        assert raft.leader_id != raft.server_id
    if role is LEADER or role is CANDIDATE:
        assert voted_for == raft.server_id


def _check_monotone(raft: Raft, previous: tuple[int, ...]) -> None:
    """Assert that the term, commit index and applied index have not decreased.

    Also assert that this server has not changed its vote within a term.
    """
    term, commit_index, last_applied, voted_for = previous
    assert raft.current_term >= term, "term decreased"
    assert raft.commit_index >= commit_index, "commit index decreased"
    assert raft.last_applied >= last_applied, "applied index decreased"
    if raft.current_term == term and voted_for != NOBODY:
        assert raft.voted_for == voted_for, "voted twice in one term"
