"""Builds the requests that administer spaces, members, alarms and backups."""

from operator import index

from ....messages.access import USERS
from ....messages.backup_list import BackupList
from ....messages.client import VALUE_BYTES_LIMIT
from ....messages.codec import INTEGER_MAX
from ....messages.meta import Alarm, BackupRecord
from ....messages.regions import REPLICAS_MAX, SEPARATOR_BYTES_MAX
from ...commands.alarms import ListAlarms, SetAlarm
from ...commands.backups import (
    BeginRestore,
    GetBackupList,
    GetBackupRecord,
    RecordBackup,
    RecordRestore,
    RememberBackup,
    RestoreBackupList,
)
from ...commands.command import Bound, Name, Signed
from ...commands.compact import Compact, RaiseRevision
from ...commands.members import MoveLeader, RemoveMember, SetLearner, SetMember, SetOutage, SetZone
from ...commands.regions import CatalogPage, CreateShardedSpace, ListRegions
from ...commands.spaces import CreateSpace, DropSpace, ListedSpace, ListSpaces
from .requests import Request
from .results import SpaceInfo
from .values import Consistency, Duration, Text, consistency_code, space_name, to_bytes


def create_space(
    name: Text,
    *,
    history: int = INTEGER_MAX,
    value_bytes_max: int = VALUE_BYTES_LIMIT,
    sharded: bool = False,
    shard_separator: Text | None = None,
    replicas: int | None = None,
    splittable: bool | None = None,
    timeout: Duration | None = None,
) -> Request[bool]:
    """Create a keyspace. The result is False if it already exists, whatever its options."""
    if not sharded:
        if (shard_separator, replicas, splittable) != (None, None, None):
            raise ValueError("shard_separator, replicas and splittable need sharded=True")
        return Request(CreateSpace(space_name(name), history, value_bytes_max), timeout)
    separator = Bound(to_bytes(shard_separator or b""))
    replicas = 3 if replicas is None else replicas
    if len(separator) > SEPARATOR_BYTES_MAX:
        raise ValueError(f"shard_separator must have at most {SEPARATOR_BYTES_MAX} bytes")
    if not 1 <= index(replicas) <= REPLICAS_MAX:
        raise ValueError(f"replicas must be from 1 to {REPLICAS_MAX}, not {replicas}")
    options = history, value_bytes_max, separator, replicas, int(splittable is not False)
    return Request(CreateShardedSpace(space_name(name), *options), timeout)


def drop_space(name: Text, *, timeout: Duration | None = None) -> Request[bool]:
    """Delete a keyspace and all of its keys. The result is whether it existed."""
    return Request(DropSpace(space_name(name)), timeout)


def spaces(
    *, consistency: Consistency = "linearizable", timeout: Duration | None = None
) -> Request[list[SpaceInfo]]:
    """List the named keyspaces, except the one that stores users and roles."""
    return Request(ListSpaces(), timeout, consistency_code(consistency), _describe_spaces)


def _describe_spaces(listed: tuple[ListedSpace, ...], _codec: object) -> list[SpaceInfo]:
    return [
        SpaceInfo(
            space.name.decode(errors="replace"),
            space.create_revision,
            space.history,
            space.value_bytes_max,
            space.separator,
            space.replicas,
            space.splittable,
        )
        for space in listed
        if space.name != USERS
    ]


def list_regions(
    space: Text = b"",
    after: int = 0,
    *,
    consistency: Consistency = "linearizable",
    timeout: Duration | None = None,
) -> Request[CatalogPage]:
    """Read one page of the region catalog, starting after region ID `after`.

    An empty `space` lists all sharded spaces. `Admin.regions` reads all pages.
    """
    command = ListRegions(Name(to_bytes(space)), after)
    return Request(command, timeout, consistency_code(consistency))


def compact(revision: int, *, timeout: Duration | None = None) -> Request[bool]:
    """Discard the history before a revision.

    In a sharded space, this fails with `CrossShard` unless the space has `splittable=False`.
    """
    return Request(Compact(revision), timeout)


def raise_revision(revision: int) -> Request[bool]:
    """Advance the revision that all unsharded spaces share to `revision`, and compact history.

    A restore from backup uses this so that clients never see the revision go backwards. The result
    is False if the revision was already at least `revision`. The clerk's space is ignored.
    """
    return Request(RaiseRevision(revision))


def backup_list() -> Request[BackupList]:
    """Read the list of the backups from which the cluster descends."""
    return Request(GetBackupList(), None, consistency_code("linearizable"))


def remember_backup(backup_id: int, time_ms: int) -> Request[bool]:
    """Add a backup to that list. `time_ms` is its date, as a Unix time."""
    return Request(RememberBackup(backup_id, time_ms))


def restore_backup_list(backups: BackupList) -> Request[bool]:
    """Replace that list."""
    return Request(RestoreBackupList(backups))


def record_backup(time_ms: int) -> Request[bool]:
    """Record the Unix time of a successful backup, for the metrics and `kvorum doctor`."""
    return Request(RecordBackup(time_ms))


def record_restore(fingerprint: int, revision: int, *, is_finished: bool) -> Request[bool]:
    """Record that the restore of a backup began, or finished, at the store's `revision`.

    `fingerprint` identifies the backup, so that a repeated restore can be recognized.
    """
    return Request(RecordRestore(fingerprint, revision, int(is_finished)))


def begin_restore(fingerprint: int, revision: int) -> Request[bool]:
    """Close an empty cluster for a restore. The result is False if that has already begun."""
    return Request(BeginRestore(fingerprint, revision))


def backup_record() -> Request[BackupRecord]:
    """Read the time of the cluster's latest backup and the status of its latest restore."""
    level = consistency_code("linearizable")
    return Request(GetBackupRecord(), None, level)


def set_member(
    node: int,
    name: str,
    client: str,
    peer: str,
    *,
    learner: bool = False,
    new: bool = False,
    force: bool = False,
    timeout: Duration | None = None,
) -> Request[bool]:
    """Add a member, or update its addresses. See `Admin.set_member`."""
    fields = to_bytes(name), to_bytes(client), to_bytes(peer)
    command = SetLearner if learner else SetMember
    return Request(command(node, *fields, int(new), int(force)), timeout)


def set_zone(node: int, zone: str) -> Request[bool]:
    """Record a node's zone. This fails with `WrongVersion` until all members support zones."""
    return Request(SetZone(node, to_bytes(zone)))


def remove_member(
    node: int, *, force: bool = False, timeout: Duration | None = None
) -> Request[bool]:
    """Remove a member. See `Admin.remove_member`."""
    return Request(RemoveMember(node, int(force)), timeout)


def set_outage(
    node: int, *, active: bool, force: bool = False, timeout: Duration | None = None
) -> Request[bool]:
    """Announce that a voter is about to be stopped or wiped, or withdraw that (`active=False`).

    For 30 seconds, the quorum checks of membership changes and other outages then count the voter
    as down, and it gets no new region replicas. Unless `force` is set, this fails with
    `MembershipRejected` if the other healthy voters are not a quorum, in the cluster or in one of
    the node's regions.
    """
    return Request(SetOutage(node, int(active), int(force)), timeout)


def transfer_leadership(node: int = 0, *, timeout: Duration | None = None) -> Request[bool]:
    """Ask the leader to hand over to `node`; with 0, to the most up-to-date voter."""
    return Request(MoveLeader(node), timeout)


def set_alarm(
    kind: int, member: int = 0, *, active: bool, timeout: Duration | None = None
) -> Request[bool]:
    """Raise or disarm an alarm. The result is False if it was already in that state."""
    return Request(SetAlarm(kind, Signed(member), int(active)), timeout)


def list_alarms(
    *, consistency: Consistency = "linearizable", timeout: Duration | None = None
) -> Request[list[Alarm]]:
    """List the active alarms."""
    level = consistency_code(consistency)
    return Request(ListAlarms(), timeout, level, lambda alarms, _: list(alarms))
