"""Replays a stopped node's logs, and discards their ends if an entry cannot be applied."""

from collections.abc import Mapping
from typing import NamedTuple

from ...config import ConfigError
from ...host.markers.failed_entry import FailedEntry
from ...kv.region.replica import load_machine
from ...kv.state.machine import StateMachine
from ...messages.history import CorruptRecord
from ...messages.payload import UnsupportedFeatureLevel
from ...storage.boot import RecoveredState
from ...storage.errors import StorageUnusable
from ...storage.lmdb_env import ReadFailed
from ...storage.log import LogStore
from ...storage.state import StateStore


class Discard(NamedTuple):
    """The end of a region's log, which a recovery leaves out of its copy."""

    region: int
    log_id: int  # the replica's ID, or 0 for the system region
    indexes: range

    def truncate(self, copy: LogStore) -> None:
        """Delete these entries, even if they are committed."""
        hard_state = copy.load(self.log_id).hard_state
        commit_index = min(hard_state.commit_index, self.indexes.start - 1)
        hard_state = hard_state._replace(commit_index=commit_index)
        copy.write(self.log_id, hard_state, None, self.indexes.start, ())


class Replayer:
    """Applies logs in memory, so that a recovery does not build a node that stops at every start.

    Args:
        discard_from: The index of the first entry to leave out, by region.

    Attributes:
        discards: What has been left out so far.
    """

    def __init__(self, discard_from: Mapping[int, int]) -> None:
        self.discards: list[Discard] = []
        self._discard_from = discard_from

    def replay(
        self, region: int, log_id: int, state: StateStore, saved: RecoveredState
    ) -> StateMachine:
        """Apply a region's log, including the entries that are not known to be committed.

        Raises:
            ConfigError: An entry cannot be applied, or cannot be discarded.
        """
        machine = load_machine(StateMachine, state, saved.base)
        first_index = saved.base.last_included_index + 1
        unapplied = range(machine.applied_index + 1, first_index + len(saved.entries))
        end = self._discard_from.get(region, unapplied.stop)
        if region in self._discard_from:
            _check_can_discard(region, end, unapplied)
            self.discards.append(Discard(region, log_id, range(end, unapplied.stop)))
        for index in range(unapplied.start, end):
            try:
                machine.apply(index, saved.entries[index - first_index])
            except CorruptRecord, ReadFailed, StorageUnusable, UnsupportedFeatureLevel:
                raise  # the entry is not to blame
            except Exception as error:
                failed = FailedEntry.of(region, index, error)
                raise ConfigError(
                    f"{failed}. Install a version of Kvorum that fixes this bug. If you cannot"
                    f" wait, add `{failed.discard_option}` to give up that entry and all later ones"
                ) from error
        return machine

    def check_all_found(self) -> None:
        """Raise `ConfigError` if entries should be discarded from a log that was not replayed."""
        missing = self._discard_from.keys() - {discard.region for discard in self.discards}
        if missing:
            raise ConfigError(
                f"the recovery keeps no replica of region {min(missing)} from this node. Check the"
                " region's ID, or recover from a node that has it"
            )


def _check_can_discard(region: int, index: int, unapplied: range) -> None:
    problem = f"entry {index} of region {region} cannot be discarded"
    if index < unapplied.start:
        raise ConfigError(
            f"{problem}, because the stored state already includes the entries up to"
            f" {unapplied.start - 1}. Recover from another node, or restore a backup, which loses"
            " all later writes"
        )
    if index >= unapplied.stop:
        raise ConfigError(
            f"{problem}, because this node's log ends at index {unapplied.stop - 1}. Check the"
            " index, or recover from a node that has the entry"
        )
