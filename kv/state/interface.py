"""The state machine as the modules below it see it, such as its views and transactions."""

from collections.abc import Collection
from typing import Protocol

from msgspec import Struct

from ...messages.client import VALUE_BYTES_LIMIT
from ...messages.payload import NO_QUOTAS, PeerFlags, Quotas, Voters
from ...messages.peer import Membership
from ..audit.trail import AuditTrail
from ..auth import Authorizer
from ..commands.internal import MachineParts
from .hash import HashChain
from .headroom import Headroom
from .index import DeadlineBounds
from .keyspace import Keyspaces
from .leases import LeaseTable
from .retention import Retention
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


class ExecutedCounts(Struct):
    """What a replica has executed since it was loaded, for metrics. It is not replicated."""

    operations: int = 0
    puts: int = 0
    deletes: int = 0


class Machine(MachineParts, Protocol):
    """`StateMachine` (kv/state/machine.py) implements and documents these members."""

    keyspaces: Keyspaces
    feature_level: int
    revision: int
    users_revision: int
    index_revision: int
    retention: Retention
    settings: LeaderSettings
    catalog: Catalog
    leases: LeaseTable
    deadlines: DeadlineBounds
    sessions: Sessions
    headroom: Headroom
    hashes: HashChain
    appended: set[tuple[int, bytes]]
    executed: ExecutedCounts
    auth: Authorizer
    trail: AuditTrail

    @property
    def membership(self) -> Membership: ...
    def last_revision(self, counter: Revisions) -> int: ...
    def publish(self, counters: Collection[Revisions], catalog: Catalog) -> None: ...
    def advance_revision(self, count: int) -> None: ...
    def raise_revision(self, revision: int, *, keep_events: bool = False) -> None: ...
    def skip_ids(self, count: int) -> None: ...
    def seal(self) -> None: ...
    def request_leader_transfer(self, node: int) -> None: ...
