"""The commands that attach the keys of sharded spaces to leases (docs/internals/regions.md#leases).

A *pin* is a number that the system region gives to a lease before its first such key. It tells one
grant of a lease ID from another, and whether a replica of the system region has seen that grant.
"""

from typing import NamedTuple

from ...messages.access import WRITE
from ...messages.errors import ErrorCode
from .command import Bound, Key, Name, Rejected, Sliced, SpaceName, Txn, Value
from .internal import InternalTxn, InternalView
from .put import KEEP_VALUE, PutWithOptions
from .spec import Access, Cost, Kind, Scope, always, declare


@declare(80, Kind.WRITE, Scope.CLUSTER, adds_data=True, is_leased=always)
class PinLease(NamedTuple):
    """Announce a sharded key of a lease. Returns the pin, or 0 if the lease does not exist."""

    lease: int
    key: Key
    name: Name  # of the key's space

    @property
    def accesses(self) -> tuple[Access, ...]:
        return (Access(WRITE, self.name, (self.key, self.key + b"\0")),)

    def apply(self, txn: Txn) -> int:
        return txn.leases().pin(self.lease, self.name, self.key)


@declare(
    81,
    Kind.WRITE,
    Scope.KEY,
    adds_data=True,
    returns_revision=True,
    is_leased=always,
    rewrites=lambda put: bool(put.options & KEEP_VALUE),
)
class PutPinned(NamedTuple):
    """A `PutWithOptions` with a lease, and with the result of its `PinLease`."""

    key: Key
    value: Value
    lease: int
    pin: int
    options: int
    space: SpaceName = None

    def apply(self, txn: Txn) -> None:
        key, value, lease, pin, options, space = self
        if not pin:
            raise Rejected(ErrorCode.LEASE_NOT_FOUND)
        PutWithOptions(key, value, lease, 0, options, space).apply(txn, pin)


@declare(
    82,
    Kind.WRITE,
    Scope.CLUSTER,
    cost=Cost.HEAVY,
    on_full_disk=True,
    needs_admin=True,
    is_internal=always,
)
class DeletePinned(NamedTuple):
    """Delete a region's unlocked keys of an ended lease. Only its leader proposes this command.

    If the lease was replaced by a `successor`, the keys are attached to that instead.
    """

    lease: int
    pin: int
    successor: int = 0
    successor_pin: int = 0

    def apply(self, txn: InternalTxn) -> Sliced[None]:
        txn.admin()
        return txn.machine.pinned.delete(self, txn)


class PinnedPage(NamedTuple):
    """Some of a lease's keys in a sharded space."""

    keys: tuple[bytes, ...]
    next_key: bytes  # where the next page starts, or b"" after the last one


@declare(
    83,
    Kind.READ,
    Scope.PAGE,
    reads_live_state=True,
    cost=Cost.HEAVY,
    on_full_disk=True,
    decode_result=PinnedPage._make,
)
class ListPinned(NamedTuple):
    """Return one page of a lease's keys in `[start, end)`, from the region that holds `start`."""

    start: Bound
    end: Bound
    lease: int
    pin: int
    space: SpaceName = None

    def apply(self, view: InternalView) -> Sliced[PinnedPage]:
        view.keys(self.space)  # the system region must respond that the space is sharded
        return view.machine.pinned.page(self, view)
