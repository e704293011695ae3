"""Kvorum's front door: the names that programs import.

Python loads each of them at its first use. So `import kvorum.raft.core` needs no ZeroMQ, and a node
does not load the client library.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvorum.actors.clerk.async_clerk import AsyncClerk
    from kvorum.actors.clerk.clerk import Clerk, Pipeline
    from kvorum.actors.clerk.errors import (
        BatchFailed,
        ClerkClosed,
        Compacted,
        Conflict,
        DiskFull,
        FutureRevision,
        KvorumError,
        LeaseEnded,
        NoSuchSpace,
        NotAllowed,
        NotANumber,
        NotApplied,
        OutcomeUnknown,
        Overloaded,
        TooLarge,
        Unavailable,
        WrongVersion,
    )
    from kvorum.actors.clerk.leases import Lease
    from kvorum.actors.clerk.watches import AsyncWatch, Watch
    from kvorum.actors.config import ConfigError
    from kvorum.kv.client import op
    from kvorum.kv.commands.get import Item
    from kvorum.kv.commands.watch import Event
    from kvorum.launch.throwaway import Cluster, ClusterFailed
    from kvorum.recipes.cache import Cache
    from kvorum.recipes.election import Election
    from kvorum.recipes.lock import Lock
    from kvorum.recipes.queue import Job, Queue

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
    "LeaseEnded",
    "Lock",
    "NoSuchSpace",
    "NotANumber",
    "NotAllowed",
    "NotApplied",
    "OutcomeUnknown",
    "Overloaded",
    "Pipeline",
    "Queue",
    "TooLarge",
    "Unavailable",
    "Watch",
    "WrongVersion",
    "op",
]

_ELSEWHERE = {
    "AsyncClerk": "kvorum.actors.clerk.async_clerk",
    "AsyncWatch": "kvorum.actors.clerk.watches",
    "Cache": "kvorum.recipes.cache",
    "Clerk": "kvorum.actors.clerk.clerk",
    "Cluster": "kvorum.launch.throwaway",
    "ClusterFailed": "kvorum.launch.throwaway",
    "ConfigError": "kvorum.actors.config",
    "Election": "kvorum.recipes.election",
    "Event": "kvorum.kv.commands.watch",
    "Item": "kvorum.kv.commands.get",
    "Job": "kvorum.recipes.queue",
    "Lease": "kvorum.actors.clerk.leases",
    "Lock": "kvorum.recipes.lock",
    "Pipeline": "kvorum.actors.clerk.clerk",
    "Queue": "kvorum.recipes.queue",
    "Watch": "kvorum.actors.clerk.watches",
    "op": "kvorum.actors.clerk.verbs",
}
"""The modules of names that are not errors of a clerk."""


def __getattr__(name: str) -> object:
    """Load a name of __all__ (PEP 562)."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    found = getattr(import_module(_ELSEWHERE.get(name, "kvorum.actors.clerk.errors")), name)
    globals()[name] = found
    return found


def __dir__() -> list[str]:
    return [*globals(), *__all__]
