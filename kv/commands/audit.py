"""Commands that change nothing, and exist only to appear in the audit log."""

from typing import NamedTuple

from ...messages.errors import ErrorCode
from .command import Bound, Name, Rejected, Txn, Value, View
from .delete import DeleteRange
from .spec import Cost, Kind, Scope, always, declare


@declare(
    62,
    Kind.WRITE,
    Scope.CLUSTER,
    cost=Cost.HEAVY,
    on_full_disk=True,
    audit=("backup.etcd_snapshot", "revision"),
)
class RecordExport(NamedTuple):
    """Record that the default space was saved as an etcd snapshot. The user must be its reader."""

    revision: int

    def apply(self, txn: Txn) -> bool:
        txn.keys(None).scan((b"", b""), values=False, limit=1)  # checks the permission
        return True


@declare(63, Kind.WRITE, Scope.CLUSTER, audit=("backup.restore_region", "name", "region"))
class RecordRegionRestore(NamedTuple):
    """Record that the missing keys of a region are about to be restored from a backup.

    The user must be allowed to write all of the region, or all of the space if it has no such
    region. Returns whether the sharded space exists.
    """

    name: Name  # of the region's space
    region: int

    def apply(self, txn: Txn) -> bool:
        region = txn.regions.regions.get(self.region)
        if region is not None and region.space == self.name:
            start, end = region.start, region.end
        else:
            start, end = b"", b""
        txn.authorize(DeleteRange(Bound(start), Bound(end), self.name))  # as for any write to it
        return self.name in txn.regions.spaces


@declare(
    64,
    Kind.WRITE,
    Scope.CLUSTER,
    needs_admin=True,
    is_internal=always,
    audit=("cluster.recover", "node"),
)
class RecordRecovery(NamedTuple):
    """Record that `kvorum recover` has built this cluster from the data of one node."""

    node: int

    def apply(self, txn: Txn) -> bool:
        txn.admin()
        return True


@declare(65, Kind.READ, Scope.CLUSTER, reads_live_state=False, on_full_disk=True)
class RecordDenial(NamedTuple):
    """Stands for a call that a gateway has denied. It is a read, and is always denied itself.

    If the operator sends it, the audit log attributes the denial to the gateway's client.
    """

    user: Value  # empty if the client has not logged in
    source: Name
    action: Name
    code: int

    def apply(self, _: View) -> None:
        raise Rejected(ErrorCode.PERMISSION_DENIED)
