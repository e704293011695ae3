"""Checks that the keys of a sharded space end with their leases, and no earlier."""

from collections import Counter

from ...kv.commands import encode
from ...kv.commands.command import Key, Name
from ...kv.commands.delete import Delete
from ...kv.commands.leases import Grant
from ...kv.commands.pins import DeletePinned, PinLease
from ...kv.commands.transaction import Transaction
from ...kv.state.leases import LeaseTable, PinnedLease
from ...messages.client import Result
from ...messages.errors import ErrorCode
from ...messages.history import Record
from ...messages.regions import SHARD_SPACE_ID
from .keys import SPACE, KeyHistory
from .model import Model


class LeaseInvariants:
    """Follows the leases as the first replica of the system region applies its log.

    Attributes:
        pins: The `Model.pins` of all regions.
        alive: For each existing lease, how often its ID has been granted.
    """

    def __init__(self, history: KeyHistory, stats: Counter[str]) -> None:
        self.pins: dict[tuple[bytes, int], int] = {}
        self.alive: dict[int, int] = {}
        self._history = history
        self._stats = stats
        self._grants = Counter[int]()
        self._grant_of: dict[PinnedLease, int] = {}

    def on_executed(self, command: object, result: Result) -> None:
        """Note a write to the system region."""
        if result.code != ErrorCode.OK or not result.value:
            return
        if isinstance(command, Grant):
            self._grants[result.value] += 1
            self.alive[result.value] = self._grants[result.value]
        elif isinstance(command, PinLease):
            grant = self.alive[command.lease]
            first = self._grant_of.setdefault((command.lease, result.value), grant)
            assert first == grant, f"leases: two grants of {command.lease} have the same pin"

    def after_entry(self, table: LeaseTable) -> None:
        """Note the leases that have ended."""
        self.alive = {lease: grant for lease, grant in self.alive.items() if table.get(lease)}

    def on_deletion(self, command: DeletePinned, model: Model) -> None:
        """Check a leader's deletion, and apply it to the model of its region."""
        pinned = command.lease, command.pin
        assert self._has_ended(pinned), f"leases: {command} comes before the end of the lease"
        state = model.contents.states[SHARD_SPACE_ID]
        keys = {key for key, record in state.items() if self._lease_of(key, record) == pinned}
        deletions = [Delete(Key(key), Name(SPACE)) for key in sorted(keys - model.locked_keys())]
        model.do(encode(Transaction((), tuple(deletions), ())))
        self._stats["keys expired by lease"] += len(deletions)

    def is_swept(self) -> bool:
        """Return whether the keys of all ended leases are gone."""
        return not any(
            self._has_ended(self._lease_of(key, record))
            for key, versions in self._history.versions.items()
            if (record := versions[-1].record) and record.lease
        )

    def _lease_of(self, key: bytes, record: Record) -> PinnedLease:
        return record.lease, self.pins.get((key, record.mod_revision), 0)

    def _has_ended(self, pinned: PinnedLease) -> bool:
        lease, _ = pinned
        return self.alive.get(lease) != self._grant_of[pinned]
