"""The state machine as the modules below it see it, such as its views and transactions."""

from collections.abc import Collection
from typing import Protocol

from msgspec import Struct

from ...messages.client import VALUE_BYTES_LIMIT
from ...messages.meta import Space
from ...messages.payload import NO_QUOTAS, PeerFlags, Quotas, Voters
from ...messages.peer import Membership
from ..commands.internal import MachineParts
from .hash import HashChain
from .headroom import Headroom
from .index import DeadlineBounds
from .keyspace import Keyspaces
from .leases import LeaseTable
from .sessions import Sessions
from .system import Catalog, Revisions


class LeaderSettings(Struct, frozen=True):
    """The leader's configured limits, and which voters it considers healthy.

    The leader writes these into the log entry, so that all replicas apply it with the same values.
    """

    value_bytes_max: int = VALUE_BYTES_LIMIT
    quotas: Quotas = NO_QUOTAS
    voters: Voters = ()
    peer_flags: PeerFlags = ()
    full: int = 0
    wall_ms: int = 0


class Machine(MachineParts, Protocol):
    """`StateMachine` (kv/state/machine.py) implements and documents these members."""

    keyspaces: Keyspaces
    feature_level: int
    revision: int
    users_revision: int
    index_revision: int
    compacted: int
    settings: LeaderSettings
    catalog: Catalog
    leases: LeaseTable
    deadlines: DeadlineBounds
    sessions: Sessions
    headroom: Headroom
    hashes: HashChain
    appended: set[tuple[int, bytes]]
    puts_executed: int
    deletes_executed: int

    @property
    def membership(self) -> Membership: ...
    def oldest_retained(self, space: Space) -> int: ...
    def oldest_readable(self, space: Space, offset: int = 0) -> int: ...
    def has_events(self, space: Space, after: int) -> bool: ...
    def last_revision(self, counter: Revisions) -> int: ...
    def on_unfinished_scan(self, revision: int) -> None: ...
    def publish(self, counters: Collection[Revisions], catalog: Catalog) -> None: ...
    def compact(self, revision: int, *, keep_events: bool) -> None: ...
    def raise_revision(self, revision: int, *, keep_events: bool = False) -> None: ...
    def skip_ids(self, count: int) -> None: ...
    def seal(self) -> None: ...
    def request_leader_transfer(self, node: int) -> None: ...
