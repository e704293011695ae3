"""The public client API: `Clerk`, `AsyncClerk`, and the objects they take and return.

`clerk.py`, `admin.py`, `link.py` and `txn.py` are generated from their `async_` twins.
"""

from ..actors.clerk.connections import Target
from ..actors.clerk.threaded import PendingCall
from ..kv.clerk import op
from ..kv.clerk.login import Credentials
from ..kv.clerk.op import (
    Codec,
    Consistency,
    Event,
    Item,
    LeaseInfo,
    Page,
    Request,
    SpaceInfo,
    Text,
    TxnResult,
    V,
    WatchResponse,
    WithRevision,
)
from ..kv.commands.scan import SortOrder
from ..kv.commands.transaction import Compare
from ..messages.access import Permission
from ..messages.client import ClientList, ListedMember, RaftView, Status
from ..messages.meta import Alarm
from ..messages.regions import PeerReport
from ..net.curve import Encryption, NoPublicKey
from ..net.keys import follow_key
from .admin import Admin
from .async_admin import AsyncAdmin
from .async_clerk import AsyncClerk, AsyncPipeline
from .async_txn import AsyncTransaction
from .auth import Access, UserInfo
from .clerk import Clerk, Pipeline
from .errors import (
    BatchFailed,
    ClerkClosed,
    Compacted,
    Conflict,
    CrossShard,
    DecodeError,
    DiskFull,
    ErrorCode,
    FutureRevision,
    InvalidRequest,
    KeyNotFound,
    KvorumError,
    LeaseExpired,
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
from .lease import AsyncLease, Lease
from .regions import PeerInfo, RegionInfo
from .status import NodeReport, StatusPoller, leadership, poll_once
from .target import load_target, operator_target, resolve_target
from .txn import Transaction
from .watch import AsyncWatch, Watch

__all__ = [
    "Access",
    "Admin",
    "Alarm",
    "AsyncAdmin",
    "AsyncClerk",
    "AsyncLease",
    "AsyncPipeline",
    "AsyncTransaction",
    "AsyncWatch",
    "BatchFailed",
    "Clerk",
    "ClerkClosed",
    "ClientList",
    "Codec",
    "Compacted",
    "Compare",
    "Conflict",
    "Consistency",
    "Credentials",
    "CrossShard",
    "DecodeError",
    "DiskFull",
    "Encryption",
    "ErrorCode",
    "Event",
    "FutureRevision",
    "InvalidRequest",
    "Item",
    "KeyNotFound",
    "KvorumError",
    "Lease",
    "LeaseExpired",
    "LeaseInfo",
    "ListedMember",
    "MembershipRejected",
    "NoPublicKey",
    "NoSuchSpace",
    "NodeReport",
    "NotANumber",
    "NotApplied",
    "OutcomeUnknown",
    "Overloaded",
    "Page",
    "PeerInfo",
    "PeerReport",
    "PendingCall",
    "Permission",
    "PermissionDenied",
    "Pipeline",
    "QuotaExceeded",
    "RaftView",
    "RegionBusy",
    "RegionInfo",
    "Request",
    "SortOrder",
    "SpaceInfo",
    "Status",
    "StatusPoller",
    "Target",
    "Text",
    "TooLarge",
    "Transaction",
    "TransactionClosed",
    "TxnResult",
    "Unavailable",
    "UsageError",
    "UserInfo",
    "V",
    "Watch",
    "WatchResponse",
    "WithRevision",
    "WrongVersion",
    "follow_key",
    "leadership",
    "load_target",
    "op",
    "operator_target",
    "poll_once",
    "resolve_target",
]
