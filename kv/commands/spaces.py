"""Commands that manage spaces: named, independent sets of keys."""

from typing import Any, NamedTuple

from .command import Name, Txn, View
from .spec import Kind, Scope, declare


@declare(6, Kind.WRITE, Scope.CLUSTER, needs_admin=True, audit=("space.create", "name"))
class CreateSpace(NamedTuple):
    """Create an empty keyspace. Returns False if it already exists."""

    name: Name
    history: int  # how many revisions stay readable, unless they are compacted first
    value_bytes_max: int

    def apply(self, txn: Txn) -> bool:
        return txn.admin().create_space(*self)


@declare(
    7, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, needs_admin=True, audit=("space.drop", "name")
)
class DropSpace(NamedTuple):
    """Delete a space and all of its keys. Returns False if it does not exist.

    The default space cannot be dropped. Disk space is reclaimed by the next flush to disk. A
    sharded space is dropped in the background, and appears in the list of spaces until all of its
    regions have been deleted.
    """

    name: Name

    def apply(self, txn: Txn) -> bool:
        return bool(self.name) and txn.admin().drop_space(self.name)


@declare(25, Kind.READ, Scope.CLUSTER, on_full_disk=True)
class ListSpaces(NamedTuple):
    """List all keyspaces except the default one.

    Each result is `(name, create_revision, history, value_bytes_max)`, where `history` is the
    number of revisions that stay readable.

    A sharded space has a `create_revision` of 0, and three more fields: the separator that ends the
    key prefix by which it is sharded, the number of replicas per region, and whether its regions
    may be split.
    """

    def apply(self, view: View) -> tuple[tuple[Any, ...], ...]:
        unsharded = [
            (space.name, space.create_revision, space.history, space.value_bytes_max)
            for space in view.spaces.values()
            if space.name
        ]
        sharded = [
            (name, 0, history, value_bytes_max, separator, replicas, splittable)
            for name, history, value_bytes_max, (separator, splittable), replicas, _, _ in (
                view.regions.spaces.values()
            )
        ]
        return (*unsharded, *sharded)
