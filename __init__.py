"""Kvorum, a replicated key-value store. Start with `open`, `Clerk` or `AsyncClerk`.

    from kvorum import Clerk

    db = Clerk()  # KVORUM_ENDPOINTS, or the local cluster of `kvorum up`
    db.put("colour", "red")
    db.get("colour")

docs/reference/api/stability.md says what is stable. The names are imported on first use, so that
`kvorum.raft` loads without ZeroMQ and a node does not load the client library.
"""

import sys

# Under `-X lazy_imports=all`, Python would defer the imports that fill the table in kv/commands,
# and those that must precede a fork. This file therefore turns that mode off, and loads the client
# and the jobs before it turns the mode on again.
_is_all_lazy = sys.get_lazy_imports() == "all"
if _is_all_lazy:
    sys.set_lazy_imports("normal")

from importlib import import_module
from pathlib import Path

lazy from .client import (
    Admin,
    AsyncAdmin,
    AsyncCache,
    AsyncClerk,
    AsyncElection,
    AsyncLease,
    AsyncLock,
    AsyncPipeline,
    AsyncSemaphore,
    AsyncTransaction,
    AsyncWatch,
    BatchFailed,
    Cache,
    Clerk,
    ClerkClosed,
    Codec,
    Compacted,
    Conflict,
    Credentials,
    CrossShard,
    DecodeError,
    DiskFull,
    Election,
    ErrorCode,
    Event,
    FutureRevision,
    InternalError,
    InvalidRequest,
    Item,
    KeyNotFound,
    KvorumError,
    Lease,
    LeaseExpired,
    Lock,
    LockTimeout,
    MembershipRejected,
    NoSuchSpace,
    NotANumber,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    PeerInfo,
    PermissionDenied,
    Pipeline,
    QuotaExceeded,
    RegionBusy,
    RegionInfo,
    Semaphore,
    TooLarge,
    Transaction,
    TransactionClosed,
    TxnResult,
    Unavailable,
    UsageError,
    Watch,
    WrongVersion,
    op,
)
lazy from .cluster.embedded.api import open as open  # noqa: A004
lazy from .cluster.embedded.api import open_async
lazy from .cluster.embedded.errors import (
    ClusterUnreachable,
    DirectoryLocked,
    DirectoryUnwritable,
    ForeignDirectory,
    OpenError,
    WrongKey,
)
lazy from .cluster.testing import Cluster, ClusterFailed
lazy from .config import ConfigError
lazy from .platforms import UnsupportedPlatform

try:  # tools/hatch_build.py writes this file when Kvorum is built or installed
    __version__: str = Path(__file__).with_name("VERSION").read_text("ascii")
except OSError:
    __version__ = "0.1.dev0"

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

if _is_all_lazy:
    try:
        for _module in ".client", ".cluster.embedded.api", ".cluster.testing", ".jobs":
            import_module(_module, __name__)
    finally:
        sys.set_lazy_imports("all")
