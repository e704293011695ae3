"""Kvorum, a replicated key-value store. Start with `open`, `Clerk` or `AsyncClerk`.

    from kvorum import Clerk

    db = Clerk()  # KVORUM_ENDPOINTS, or the local cluster of `kvorum up`
    db.put("colour", "red")
    db.get("colour")

docs/reference/api/stability.md says what is stable. The names are imported on first use, so that
`kvorum.raft` loads without ZeroMQ and a node does not load the client library.
"""

from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

try:  # tools/hatch_build.py writes this file when Kvorum is built or installed
    __version__ = Path(__file__).with_name("VERSION").read_text("ascii")
except OSError:
    __version__ = "0.1.dev0"

if TYPE_CHECKING:
    from .client._sync.clerk import Clerk, Pipeline
    from .client._sync.txn import Transaction
    from .client.admin._sync.admin import Admin
    from .client.admin.admin import AsyncAdmin
    from .client.admin.region_info import PeerInfo, RegionInfo
    from .client.clerk import AsyncClerk, AsyncPipeline
    from .client.errors import (
        BatchFailed,
        ClerkClosed,
        Compacted,
        Conflict,
        CrossShard,
        DecodeError,
        DiskFull,
        ErrorCode,
        FutureRevision,
        InternalError,
        InvalidRequest,
        KeyNotFound,
        KvorumError,
        LeaseExpired,
        LockTimeout,
        MembershipRejected,
        NoSuchSpace,
        NotANumber,
        NotApplied,
        OutcomeUnknown,
        Overloaded,
        PermissionDenied,
        QuotaExceeded,
        RegionBusy,
        TooLarge,
        TransactionClosed,
        Unavailable,
        UsageError,
        WrongVersion,
    )
    from .client.lease import AsyncLease, Lease
    from .client.recipes._sync.cache import Cache
    from .client.recipes._sync.election import Election
    from .client.recipes._sync.lock import Lock, Semaphore
    from .client.recipes.cache import AsyncCache
    from .client.recipes.election import AsyncElection
    from .client.recipes.lock import AsyncLock, AsyncSemaphore
    from .client.txn import AsyncTransaction
    from .client.watch import AsyncWatch, Watch
    from .cluster.embedded.api import open as open  # noqa: A004
    from .cluster.embedded.api import open_async
    from .cluster.embedded.errors import (
        ClusterUnreachable,
        DirectoryLocked,
        DirectoryUnwritable,
        ForeignDirectory,
        OpenError,
        WrongKey,
    )
    from .cluster.testing import Cluster, ClusterFailed
    from .config import ConfigError
    from .kv.clerk import op
    from .kv.clerk.op.results import Event, Item, TxnResult
    from .kv.clerk.op.values import Codec
    from .messages.access import Credentials
    from .platforms import UnsupportedPlatform

__all__ = [
    "Admin",
    "AsyncAdmin",
    "AsyncCache",
    "AsyncClerk",
    "AsyncElection",
    "AsyncLease",
    "AsyncLock",
    "AsyncPipeline",
    "AsyncSemaphore",
    "AsyncTransaction",
    "AsyncWatch",
    "BatchFailed",
    "Cache",
    "Clerk",
    "ClerkClosed",
    "Cluster",
    "ClusterFailed",
    "ClusterUnreachable",
    "Codec",
    "Compacted",
    "ConfigError",
    "Conflict",
    "Credentials",
    "CrossShard",
    "DecodeError",
    "DirectoryLocked",
    "DirectoryUnwritable",
    "DiskFull",
    "Election",
    "ErrorCode",
    "Event",
    "ForeignDirectory",
    "FutureRevision",
    "InternalError",
    "InvalidRequest",
    "Item",
    "KeyNotFound",
    "KvorumError",
    "Lease",
    "LeaseExpired",
    "Lock",
    "LockTimeout",
    "MembershipRejected",
    "NoSuchSpace",
    "NotANumber",
    "NotApplied",
    "OpenError",
    "OutcomeUnknown",
    "Overloaded",
    "PeerInfo",
    "PermissionDenied",
    "Pipeline",
    "QuotaExceeded",
    "RegionBusy",
    "RegionInfo",
    "Semaphore",
    "TooLarge",
    "Transaction",
    "TransactionClosed",
    "TxnResult",
    "Unavailable",
    "UnsupportedPlatform",
    "UsageError",
    "Watch",
    "WrongKey",
    "WrongVersion",
    "op",
    "open_async",
]  # without `open`, so that `from kvorum import *` does not shadow the builtin

_MODULES = {
    "Cluster": ".cluster.testing",
    "ClusterFailed": ".cluster.testing",
    "ClusterUnreachable": ".cluster.embedded.errors",
    "ConfigError": ".config",
    "DirectoryLocked": ".cluster.embedded.errors",
    "DirectoryUnwritable": ".cluster.embedded.errors",
    "ForeignDirectory": ".cluster.embedded.errors",
    "OpenError": ".cluster.embedded.errors",
    "UnsupportedPlatform": ".platforms",
    "WrongKey": ".cluster.embedded.errors",
    "open": ".cluster.embedded.api",
    "open_async": ".cluster.embedded.api",
}
"""Maps each public name to the module that defines it. Other names are in `kvorum.client`."""


if not TYPE_CHECKING:  # hidden from type checkers, which would then accept any misspelled name

    def __getattr__(name: str) -> object:
        if name not in __all__ and name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        try:
            module = import_module(_MODULES.get(name, ".client"), __name__)
        except AttributeError, ImportError:
            import_module(".platforms", __name__).check_platform()  # a better error on Windows
            raise
        value = getattr(module, name)
        globals()[name] = value
        return value


def __dir__() -> list[str]:
    return [*globals(), *__all__, "open"]
