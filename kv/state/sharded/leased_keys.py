"""The keys of a sharded region that are attached to leases (docs/internals/regions.md#leases)."""

from collections.abc import Iterable
from itertools import islice

from msgspec import msgpack

from ....messages.errors import ErrorCode
from ....messages.history import KEY, VALUE, KeyRange
from ....messages.meta import expiry_key
from ....messages.regions import SHARD_SPACE_ID
from ...commands.command import Rejected, Sliced, complete
from ...commands.leases import PAGE_BYTES, PAGE_KEYS
from ...commands.pins import DeletePinned, ListPinned, PinnedPage
from .. import index
from ..leases import LeaseTable, PinnedLease
from ..view import ReadView
from ..write_txn import WriteTxn

CHECKS_MAX = 500
"""The most leases that one call of `find_ended` looks at."""


class PinnedKeys:
    """Lists and deletes those keys, and tracks their leases for the leader.

    The replicated state is all in the index. The sets here are not part of it, and may contain
    leases whose keys are gone.

    Attributes:
        has_work: Whether `find_ended` should be called again soon.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget the leases. `find_ended` reads them from the index again."""
        self.has_work = False
        self._unread: KeyRange | None = index.ATTACHMENTS
        self._unchecked: dict[PinnedLease, None] = {}
        self._alive: set[PinnedLease] = set()
        self._table: LeaseTable | None = None  # it reports the end of those that are alive

    def on_attached(self, lease: PinnedLease) -> None:
        """Track the lease of a key."""
        if lease not in self._alive:
            self._unchecked[lease] = None

    def on_ended(self, leases: Iterable[PinnedLease]) -> bool:
        """Handle the end of leases, and return whether any of them may have keys here."""
        own = [each for each in leases if each in self._alive or each in self._unchecked]
        self._alive.difference_update(own)
        if own:  # first, because a client can add any number of pins that are never granted
            self._unchecked = dict.fromkeys(own) | self._unchecked
        return bool(own)

    def find_ended(self, region: ReadView, system: ReadView) -> list[DeletePinned]:
        """Return the commands for some leases that have ended, and still have keys here."""
        if self._table is not system.machine.leases:  # a snapshot has replaced it
            self.reset()
            self._table = system.machine.leases
        if self._unread is not None:
            rows, self._unread, _ = region.index_chunk(self._unread)
            for row in rows:
                self.on_attached((index.number_in(row[KEY]), msgpack.decode(row[VALUE])))
        ended, count = [], len(self._unchecked)
        for lease, pin in list(islice(self._unchecked, CHECKS_MAX)):
            del self._unchecked[lease, pin]
            state = system.lease(lease)
            if state is not None and state.pin == pin:
                self._alive.add((lease, pin))
            elif complete(region.index_keys(index.attachments(lease), 1)):
                self._unchecked[lease, pin] = None
                if pin < system.next_pin:  # otherwise the replica has not seen the pin yet
                    successor = self._table.successors.get((lease, pin), (0, 0))
                    ended.append(DeletePinned(lease, pin, *successor))
        self.has_work = bool(self._unread or ended) or 0 < len(self._unchecked) < count
        return ended

    def delete(self, command: DeletePinned, txn: WriteTxn) -> Sliced[None]:
        """Delete the keys of an ended lease, except those that a transaction has locked."""
        if txn.machine.shard is None:
            raise Rejected(ErrorCode.WRONG_REGION)
        keys, is_complete = txn.keys(txn.machine.shard.space), True
        rest: KeyRange | None = index.attachments(command.lease)
        while rest is not None:
            rows, rest, work = txn.index_chunk(rest)
            for row in rows:
                _, key = index.attachment_in(row[KEY])
                if msgpack.decode(row[VALUE]) != command.pin:
                    continue
                if txn.machine.transactions.delays_expiry(key, txn.now_ms):
                    is_complete = False
                elif command.successor:
                    keys.reattach(key, command.successor, command.successor_pin)
                else:
                    keys.delete(key)
            yield work + 8 * len(rows)
        if command.successor:
            self.on_attached((command.successor, command.successor_pin))
        if is_complete:
            self._unchecked.pop((command.lease, command.pin), None)

    def page(self, command: ListPinned, view: ReadView) -> Sliced[PinnedPage]:
        """Return the result of `ListPinned`."""
        (start, end, lease, pin, _), shard = command, view.machine.shard
        if shard is None:
            raise Rejected(ErrorCode.WRONG_REGION)
        keys: list[bytes] = []
        first, last = (expiry_key(lease, SHARD_SPACE_ID, key) for key in (start, end))
        rest, size = (first, last) if lease and start < end else None, 0
        while rest is not None:
            rows, rest, work = view.index_chunk(rest)
            for row in rows:
                _, key = index.attachment_in(row[KEY])
                view.steps += 1
                if msgpack.decode(row[VALUE]) == pin:
                    view.check_readable(shard.space, key)
                    if len(keys) == PAGE_KEYS or size >= PAGE_BYTES:
                        return PinnedPage(tuple(keys), key)
                    keys.append(key)
                    size += len(key)
            yield work
        return PinnedPage(tuple(keys), shard.end if shard.end < end else b"")
