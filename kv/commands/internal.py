"""The wider interfaces of the commands that regions, imports and recoveries need.

Unlike a `View` or a `Txn`, `machine` checks no permissions. Some commands pass themselves and their
context to a part of it. The part names their exact types, so here they are `Any`.
"""

# ruff: noqa: ANN401

from collections.abc import Callable, Iterable
from typing import Any, Protocol

from ...messages.regions import Shard
from .command import Sliced, Txn, View


class Transactions(Protocol):
    """A region's share of transactions across regions (kv/state/sharded/two_phase_commit.py)."""

    epoch: int

    def prepare(self, command: Any, txn: Any) -> Sliced[Any]: ...
    def decide(self, command: Any, txn: Any) -> Sliced[Any]: ...
    def finish(self, command: Any, txn: Any) -> Sliced[Any]: ...
    def on_notice(self, command: Any, txn: Any) -> Sliced[None]: ...
    def result_of(self, transaction: int) -> Any: ...
    def set_closed(self, generation: int, is_closed: int) -> None: ...
    def delays_expiry(self, key: bytes, now_ms: int) -> bool: ...


class PinnedKeys(Protocol):
    """A sharded region's keys that are attached to leases (kv/state/sharded/leased_keys.py)."""

    def delete(self, command: Any, txn: Any) -> Sliced[None]: ...
    def page(self, command: Any, view: Any) -> Sliced[Any]: ...
    def on_attached(self, lease: tuple[int, int]) -> None: ...


class LeaseRanges(Protocol):
    """Where one lease may have sharded keys (kv/state/leases.py)."""

    @property
    def ranges(self) -> tuple[tuple[bytes, bytes, bytes], ...]: ...


class LeaseTable(Protocol):
    """The committed leases, by ID (kv/state/leases.py)."""

    def items(self) -> Iterable[tuple[int, LeaseRanges]]: ...


class MachineParts(Protocol):
    """The parts of the state machine that these commands use."""

    shard: Shard | None

    @property
    def leases(self) -> LeaseTable: ...
    @property
    def pinned(self) -> PinnedKeys: ...
    @property
    def transactions(self) -> Transactions: ...


class InternalView(View, Protocol):
    """What such a read runs against."""

    @property
    def machine(self) -> MachineParts: ...
    def import_hash(self) -> Sliced[bytes]: ...


class InternalTxn(Txn, InternalView, Protocol):
    """What such a write runs against."""

    def defer(self, effect: Callable[[], None]) -> None:
        """Run `effect` if the transaction commits."""
