"""Load a node's log and its state, and check them against each other (D10)."""

from typing import NamedTuple

from ..messages.peer import NOBODY, Entry, HardState, Snapshot
from .environment import REBUILD, StorageRefused
from .log import Loaded, LogStore
from .state import StateStore


class Booted(NamedTuple):
    """The fields of raft.state.record.Saved, which storage may not import."""

    hard_state: HardState
    base: Snapshot
    entries: tuple[Entry, ...]
    last_applied: int


def load_saved(log: LogStore, state: StateStore, group: int) -> Booted:
    """Log and state as they were left; StorageRefused if they do not belong together.

    Installing a snapshot replaces first the state, then the log. After a crash in between, the log
    is replaced here. A state that was flushed is never ahead of its log, because only durable
    entries are applied. If it is, the log is an older copy, or a part of it is lost.
    """
    loaded = log.load(group)
    snapshot = state.last_included
    if not _holds(loaded, snapshot):
        known = max(loaded.base.last_included_index, loaded.hard_state.commit_index)
        if not (state.installed and snapshot.last_included_index > known):
            raise StorageRefused(
                f"the log of group {group} does not go with the state, which stands at "
                f"index {snapshot.last_included_index}: one of them is of another time; "
                f"{REBUILD}"
            )
        hard_state = _hard_state_after(loaded.hard_state, snapshot)
        log.reset(group, hard_state, snapshot)
        loaded = Loaded(hard_state, snapshot, ())
    _check(loaded, group)
    return Booted(*loaded, snapshot.last_included_index)


def _holds(loaded: Loaded, snapshot: Snapshot) -> bool:
    """Whether the log holds the state's last entry, or starts right after it."""
    index, term, _ = snapshot
    first = loaded.base.last_included_index + 1
    if index == first - 1:
        return term == loaded.base.last_included_term
    return (
        first <= index < first + len(loaded.entries) and loaded.entries[index - first].term == term
    )


def _hard_state_after(hard_state: HardState, snapshot: Snapshot) -> HardState:
    """This server has seen the snapshot's term, even if that write is lost; it gave no vote there.

    Had this server voted in that term, the vote would be durable and so would the term (D1).
    """
    index, term, _ = snapshot
    if term > hard_state.current_term:
        return HardState(term, NOBODY, index)
    return hard_state._replace(commit_index=index)


def _check(loaded: Loaded, group: int) -> None:
    hard_state, base, entries = loaded
    last_index = base.last_included_index + len(entries)
    last_term = entries[-1].term if entries else base.last_included_term
    if hard_state.commit_index > last_index or hard_state.current_term < last_term:
        raise StorageRefused(
            f"the log of group {group} ends at index {last_index} in term {last_term}, but more "
            f"was written to it: {REBUILD}"
        )
