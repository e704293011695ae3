"""Loads a region's log and state at startup, and checks that they are consistent."""

from typing import NamedTuple

from ..messages.peer import NOBODY, Entry, HardState, Snapshot
from .errors import LOG, STATE, Damaged
from .log import LoadedLog, LogStore
from .state import StateStore


class RecoveredState(NamedTuple):
    """The hard state, log and applied index that a replica loads from disk at startup."""

    hard_state: HardState
    base: Snapshot
    entries: tuple[Entry, ...]
    last_applied: int


def load_region(
    log: LogStore, state: StateStore, region: int, loaded: LoadedLog | None = None
) -> RecoveredState:
    """Load a region's Raft log, and check that it matches the stored state machine.

    If the node crashed while installing a snapshot, this finishes the installation. Pass `loaded`
    if the log has already been read.

    Raises:
        Damaged: The log is damaged, or there is a gap between the log and the state.
    """
    loaded = loaded or log.load(region)
    snapshot = state.last_included
    if snapshot.last_included_index < loaded.base.last_included_index:
        raise Damaged(
            STATE,
            f"it ends at index {snapshot.last_included_index}, but the log of region {region} is"
            f" compacted up to index {loaded.base.last_included_index}",
        )
    if not _contains(loaded, snapshot):
        committed = max(loaded.base.last_included_index, loaded.hard_state.commit_index)
        # An install replaces the state first and the log second, so a crash in between leaves the
        # state ahead of the log. A flush cannot do that, because only durable entries are applied.
        # Any other mismatch therefore means that the log is stale.
        if not (state.installed and snapshot.last_included_index > committed):
            raise Damaged(
                LOG,
                f"region {region} lacks entry {snapshot.last_included_index}, which the state has"
                " already applied",
            )
        hard_state = _hard_state_after(loaded.hard_state, snapshot)
        log.reset(region, hard_state, snapshot)
        loaded = LoadedLog(hard_state, snapshot, ())
    _check_hard_state(loaded, region)
    return RecoveredState(*loaded, snapshot.last_included_index)


def _contains(loaded: LoadedLog, snapshot: Snapshot) -> bool:
    """Return whether the Raft log matches the stored state machine, whose position is `snapshot`.

    The log matches if it contains the last applied entry, or starts right after that entry.
    """
    index, term, _ = snapshot
    first_index = loaded.base.last_included_index + 1
    if index == first_index - 1:
        return term == loaded.base.last_included_term
    return (
        first_index <= index < first_index + len(loaded.entries)
        and loaded.entries[index - first_index].term == term
    )


def _hard_state_after(hard_state: HardState, snapshot: Snapshot) -> HardState:
    """Return a hard state whose term and commit index have caught up with an installed snapshot.

    This is needed if the node crashed after installing the snapshot but before updating its hard
    state.
    """
    index, term, _ = snapshot
    if term > hard_state.current_term:
        # This node cannot have voted in `term`: a vote is stored together with its term before it
        # is sent, and the stored term is lower.
        return HardState(term, NOBODY, index)
    return hard_state._replace(commit_index=index)


def _check_hard_state(loaded: LoadedLog, region: int) -> None:
    hard_state, base, entries = loaded
    last_index = base.last_included_index + len(entries)
    last_term = entries[-1].term if entries else base.last_included_term
    if hard_state.commit_index > last_index or hard_state.current_term < last_term:
        raise Damaged(
            LOG,
            f"the log of region {region} ends at index {last_index} in term {last_term}, but its"
            f" saved commit index is {hard_state.commit_index} and its saved term is"
            f" {hard_state.current_term}",
        )
