"""Kvorum's front door: the names that programs import.

Python loads each of them at its first use. So `import kvorum.raft.core` needs no ZeroMQ, and a node
does not load the client library.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .client.async_clerk import AsyncClerk
    from .client.clerk import Clerk, Pipeline
    from .client.errors import (
        BatchFailed,
        ClerkClosed,
        Compacted,
        Conflict,
        DiskFull,
        FutureRevision,
        KvorumError,
        LeaseExpired,
        NoSuchSpace,
        NotANumber,
        NotApplied,
        OutcomeUnknown,
        Overloaded,
        PermissionDenied,
        TooLarge,
        Unavailable,
        WrongVersion,
    )
    from .client.lease import Lease
    from .client.watch import AsyncWatch, Watch
    from .cluster.testing import Cluster, ClusterFailed
    from .config import ConfigError
    from .kv.client import op
    from .kv.client.op import Event, Item
    from .recipes.cache import Cache
    from .recipes.election import Election
    from .recipes.lock import Lock
    from .recipes.queue import Job, Queue

__version__ = "0.1.0"

__all__ = [
    "AsyncClerk",
    "AsyncWatch",
    "BatchFailed",
    "Cache",
    "Clerk",
    "ClerkClosed",
    "Cluster",
    "ClusterFailed",
    "Compacted",
    "ConfigError",
    "Conflict",
    "DiskFull",
    "Election",
    "Event",
    "FutureRevision",
    "Item",
    "Job",
    "KvorumError",
    "Lease",
    "LeaseExpired",
    "Lock",
    "NoSuchSpace",
    "NotANumber",
    "NotApplied",
    "OutcomeUnknown",
    "Overloaded",
    "PermissionDenied",
    "Pipeline",
    "Queue",
    "TooLarge",
    "Unavailable",
    "Watch",
    "WrongVersion",
    "op",
]

_ELSEWHERE = {
    "AsyncClerk": "kvorum.client.async_clerk",
    "AsyncWatch": "kvorum.client.watch",
    "Cache": "kvorum.recipes.cache",
    "Clerk": "kvorum.client.clerk",
    "Cluster": "kvorum.cluster.testing",
    "ClusterFailed": "kvorum.cluster.testing",
    "ConfigError": "kvorum.config",
    "Election": "kvorum.recipes.election",
    "Event": "kvorum.kv.commands.watch",
    "Item": "kvorum.kv.commands.get",
    "Job": "kvorum.recipes.queue",
    "Lease": "kvorum.client.lease",
    "Lock": "kvorum.recipes.lock",
    "Pipeline": "kvorum.client.clerk",
    "Queue": "kvorum.recipes.queue",
    "Watch": "kvorum.client.watch",
    "op": "kvorum.client.verbs",
}
"""The modules of names that are not errors of a clerk."""


def __getattr__(name: str) -> object:
    """Load a name of __all__ (PEP 562)."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    found = getattr(import_module(_ELSEWHERE.get(name, "kvorum.client.errors")), name)
    globals()[name] = found
    return found


def __dir__() -> list[str]:
    return [*globals(), *__all__]
