"""The cluster-wide state: keyspaces, the desired membership and alarms.

It is replicated by the system region, which holds the cluster's metadata. Leases are also
cluster-wide, but are implemented in leases.py.
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import NamedTuple

from ...messages.access import USERS
from ...messages.codec import MEMBERS_MAX, REMOVED_MAX
from ...messages.errors import ErrorCode
from ...messages.hello import NODE_ID_MAX
from ...messages.meta import (
    DEFAULT_SPACE,
    NOSPACE,
    SPACES_MAX,
    ZONE,
    Alarm,
    BackupRecord,
    MemberAddress,
    Members,
    Space,
    alarm_name,
)
from ...messages.regions import NO_REGIONS, RegionCatalog
from ..commands.command import Rejected

ALARMS_MAX = 1_024


class Revisions(Enum):
    """Identifies one of a region's three independent revision counters.

    One counts changes to keys, one to users and roles, and one to the internal index of leases and
    TTLs. Changing a user or a lease therefore does not advance the revision of the keys.
    """

    KEYS = auto()
    USERS = auto()
    INDEX = auto()

    @classmethod
    def of(cls, space: Space) -> Revisions:
        """Return which revision counter a write to `space` advances.

        That is USERS for the internal keyspace that stores users and roles, and KEYS for any other.
        """
        return cls.USERS if space.name == USERS else cls.KEYS


class Catalog(NamedTuple):
    """An immutable snapshot of the cluster's metadata: keyspaces, members, alarms and regions.

    A transaction changes the metadata by making a modified copy, which replaces the original only
    on commit. A rejected transaction therefore has nothing to undo here.
    """

    spaces: Mapping[bytes, Space] = {DEFAULT_SPACE.name: DEFAULT_SPACE}
    last_space_id: int = DEFAULT_SPACE.id
    members: Members = {}  # noqa: RUF012 - never mutated
    alarms: tuple[Alarm, ...] = ()
    regions: RegionCatalog = NO_REGIONS
    backups: BackupRecord = BackupRecord()
    outages: Mapping[int, int] = {}  # by server ID: when its reservation expires
    zones: Mapping[int, str] = {}  # by node ID; also of removed nodes, which may still be draining

    @property
    def is_out_of_space(self) -> bool:
        """Whether a NOSPACE alarm is active."""
        return bool(self.alarms) and any(alarm.kind == NOSPACE for alarm in self.alarms)

    @property
    def alarm_names(self) -> set[str]:
        """The names of the kinds of alarms that are active."""
        return {alarm_name(alarm.kind) for alarm in self.alarms}

    def quota_error(self, sharded_space: bytes) -> ErrorCode | None:
        """Return the error that says which quota a sharded space has reached, if any."""
        if self.is_out_of_space:
            return ErrorCode.QUOTA_EXCEEDED
        space = self.regions.spaces.get(sharded_space)
        return ErrorCode.SPACE_QUOTA_EXCEEDED if space and space.is_full else None

    def reserved_servers(self, now_ms: int) -> set[int]:
        """Return the servers that are about to be restarted or wiped."""
        return {server for server, until_ms in self.outages.items() if until_ms > now_ms}

    def space_by_id(self, space_id: int) -> Space | None:
        """Return the keyspace with this ID, or None if it was dropped."""
        return next((space for space in self.spaces.values() if space.id == space_id), None)

    def with_space(
        self,
        name: bytes,
        revision: int,
        history: int,
        value_bytes_max: int,
        reserved: Collection[int],
    ) -> Catalog:
        """Return a copy of this catalog with a new keyspace added.

        The keyspace gets a new ID and an unused LMDB database number. `reserved` lists numbers to
        avoid: those of dropped keyspaces whose keys have not been deleted yet.
        """
        in_use = {space.database for space in self.spaces.values()}.union(reserved)
        database = next((index for index in range(SPACES_MAX) if index not in in_use), None)
        if database is None:
            raise Rejected(ErrorCode.TOO_MANY_SPACES, SPACES_MAX - 1)
        value_bytes_max = min(value_bytes_max, DEFAULT_SPACE.value_bytes_max)
        space = Space(name, self.last_space_id + 1, database, revision, history, value_bytes_max)
        return self._replace(spaces={**self.spaces, name: space}, last_space_id=space.id)

    def without_space(self, name: bytes) -> Catalog:
        """Return a copy of the catalog without the named keyspace."""
        return self._replace(spaces={key: s for key, s in self.spaces.items() if key != name})

    def with_member(self, node: int, member: MemberAddress | None) -> Catalog:
        """Return a copy with a member added or updated. None marks the node as removed."""
        others = {other: address for other, address in self.members.items() if other != node}
        active = sum(address is not None for address in others.values())
        if not 0 < node <= NODE_ID_MAX:
            raise Rejected(ErrorCode.TOO_LARGE, NODE_ID_MAX)
        if len(others) >= REMOVED_MAX or (member and active >= MEMBERS_MAX):
            raise Rejected(ErrorCode.TOO_LARGE, MEMBERS_MAX)
        return self._replace(members=others | {node: member})

    def with_zone(self, node: int, zone: str) -> Catalog:
        """Return a copy in which a node has this zone."""
        if not ZONE.fullmatch(zone):
            raise Rejected(ErrorCode.BAD_REQUEST)
        if not 0 < node <= NODE_ID_MAX:
            raise Rejected(ErrorCode.TOO_LARGE, NODE_ID_MAX)
        return self._replace(zones={**self.zones, node: zone})

    def without_zone(self, node: int) -> Catalog:
        """Return a copy in which a node has no zone."""
        zones = {other: zone for other, zone in self.zones.items() if other != node}
        return self._replace(zones=zones)

    def with_alarm(self, alarm: Alarm, *, active: bool) -> Catalog:
        """Return a copy of the catalog with an alarm raised or disarmed."""
        others = [other for other in self.alarms if other != alarm]
        if active and len(others) >= ALARMS_MAX:
            raise Rejected(ErrorCode.TOO_LARGE, ALARMS_MAX)
        return self._replace(alarms=tuple(sorted([*others, alarm] if active else others)))
