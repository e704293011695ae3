"""The client: `Clerk`, `AsyncClerk`, and the objects they take and return.

Kvorum's own tools import these names from here. Applications import from `kvorum`, which has the
stable ones.

Read clerk.py first. It has the asyncio client, from which `make generate` writes the blocking twin
in _sync/. The subpackages do the same. Code that never waits is in base.py, which both share.

admin/ manages the cluster, and recipes/ has the lock, semaphore, election and cache.

Everything is imported here, and nothing on first use: a child that is forked while another thread
imports a module would wait for that import forever.
"""

from ..platforms import check_platform

check_platform()  # on Windows, the imports below would fail without an explanation

from ..actors.clerk.connections import Target
from ..actors.clerk.poller import NodeReport, StatusPoller, poll_once
from ..kv.clerk import op
from ..kv.clerk.op import Consistency, Item, Page, Request, SpaceInfo, TxnResult, WithRevision
from ..kv.clerk.op.admin import set_outage
from ..kv.clerk.op.results import Event
from ..kv.clerk.op.values import Codec, key_range, to_bytes
from ..kv.commands.scan import SortOrder
from ..kv.commands.transaction import Compare
from ..messages.access import Credentials, Permission
from ..messages.client import ListedMember, RaftView, Status
from ..messages.meta import Alarm
from ..messages.regions import PeerReport
from ..net.curve import Encryption, NoPublicKey
from ..net.keys import follow_key
from ..platforms import preload
from ._sync.clerk import Clerk, Pipeline
from ._sync.txn import Transaction
from .admin._sync.admin import Admin
from .admin.admin import AsyncAdmin
from .admin.auth import Access, UserInfo
from .admin.region_info import PeerInfo, RegionInfo
from .admin.status import leadership
from .clerk import AsyncClerk, AsyncPipeline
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
from .lease import AsyncLease, Lease
from .recipes._sync.cache import Cache
from .recipes._sync.election import Election
from .recipes._sync.lock import Lock, Semaphore
from .recipes.cache import AsyncCache
from .recipes.election import AsyncElection
from .recipes.lock import AsyncLock, AsyncSemaphore
from .target import load_target, operator_target, resolve_target
from .txn import AsyncTransaction
from .watch import AsyncWatch, Watch
