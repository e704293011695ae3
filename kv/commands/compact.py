"""Commands that discard history."""

from typing import NamedTuple

from .command import SpaceName, Txn
from .spec import Kind, Scope, declare

REVISION_MAX = 2**62
"""The highest revision that RaiseRevision accepts, so that later writes cannot overflow int64."""


@declare(5, Kind.WRITE, Scope.SPACE, on_full_disk=True, needs_admin=True)
class Compact(NamedTuple):
    """Discard the key versions that are older than `revision`.

    As in etcd, clients can still read at `revision` and watch from it. During a NOSPACE alarm,
    however, the watch events of `revision` are discarded too, to free more space. The leader also
    discards those of a large deletion (see `LARGE_DELETION_BYTES`). The command fails with
    COMPACTED if the history is already compacted that far.
    """

    revision: int
    space: SpaceName = None  # selects the region; all unsharded spaces are compacted together

    def apply(self, txn: Txn) -> bool:
        admin = txn.admin()
        txn.keys(self.space)  # fails unless this region holds the space
        admin.compact(self.revision)
        return True


@declare(14, Kind.WRITE, Scope.CLUSTER, needs_admin=True)
class RaiseRevision(NamedTuple):
    """Increase the store's revision to `revision`, and compact all history.

    Returns False if the store's revision is already at least `revision`.

    A restore from backup starts with this command. A client that remembers a revision of the old
    cluster then gets COMPACTED and reloads its data, instead of silently missing changes.
    """

    revision: int

    def apply(self, txn: Txn) -> bool:
        return txn.admin().raise_revision(self.revision)
