"""Commands that manage spaces: named, independent sets of keys."""

from typing import NamedTuple

from .command import Name, Txn, View
from .spec import Fields, Kind, Scope, declare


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


class ListedSpace(NamedTuple):
    """A space's name and options. Only a sharded space has the last three on the wire."""

    name: bytes
    create_revision: int  # 0 for a sharded space
    history: int
    value_bytes_max: int
    separator: bytes | None = None
    replicas: int = 0
    splittable: bool = False

    @property
    def is_sharded(self) -> bool:
        return self.separator is not None

    def to_wire(self) -> Fields:
        if self.is_sharded:
            return tuple(self)
        return self.name, self.create_revision, self.history, self.value_bytes_max


@declare(
    25,
    Kind.READ,
    Scope.CLUSTER,
    reads_live_state=False,
    on_full_disk=True,
    decode_result=lambda rows: tuple(ListedSpace(*row) for row in rows),
)
class ListSpaces(NamedTuple):
    """Return a `ListedSpace` for each keyspace except the default one."""

    def apply(self, view: View) -> tuple[Fields, ...]:
        unsharded = [
            ListedSpace(space.name, space.create_revision, space.history, space.value_bytes_max)
            for space in view.spaces.values()
            if space.name
        ]
        sharded = [
            ListedSpace(
                space.name,
                create_revision=0,
                history=space.history,
                value_bytes_max=space.value_bytes_max,
                separator=space.sharding.separator,
                replicas=space.replicas,
                splittable=space.sharding.splittable,
            )
            for space in view.regions.spaces.values()
        ]
        return tuple(space.to_wire() for space in unsharded + sharded)
