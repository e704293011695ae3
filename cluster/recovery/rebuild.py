"""Builds a new cluster from one node's data after a quorum has been lost permanently."""

import shutil
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

from ...actors.connections.member_key import create_member_key
from ...client.admin.revisions import LONG_CLOCK, fresh_unsharded_revision
from ...config import EMBEDDED_CONFIG, ConfigError
from ...host.audit import audit_files
from ...host.members_file import KnownMembers, read_members_file, write_members_file
from ...kv.clerk.op.admin import set_member
from ...kv.commands import encode
from ...kv.commands.audit import RecordRecovery
from ...kv.commands.backups import RecordRestore, ReissueLeases, SkipIds
from ...kv.commands.compact import RaiseRevision
from ...kv.commands.regions import RecoverRegion
from ...kv.state.machine import INITIAL_FEATURE_LEVEL, StateMachine
from ...messages.access import OPERATOR
from ...messages.codec import INTEGER_MAX, encode_membership
from ...messages.hello import MemberStage, node_of, server_of
from ...messages.history import CorruptRecord
from ...messages.payload import (
    AuditedWrite,
    LogRequest,
    Payload,
    SessionOpen,
    SessionWrite,
    UnsupportedFeatureLevel,
    encode_payload,
)
from ...messages.peer import COMMAND, MEMBERSHIP, SYSTEM_REGION, Entry, Membership
from ...net.keys import read_cluster_id, read_key
from ...platforms.files import exists, sync, write_private_file
from ...raft.membership import memberships_in
from ...storage.boot import RecoveredState, load_region
from ...storage.directory import NodeDirectory, copy_node, lock_node, open_environments
from ...storage.errors import REBUILD_HINT, STATE, Damaged, DiskFailed, OutOfSpace, StorageUnusable
from ...storage.identity import MEMBER_FILE, Identity, read_owner
from ...storage.lmdb_env import ReadFailed
from ...storage.log import LogStore
from ...storage.peers import PeerDirectory, check_state
from ...storage.state import StateStore
from .discard import Discard, Replayer
from .salvage import RegionPlan, copy_peers, intact_peers, plan_regions
from .target import recovery_target

RECOVERY_HINT = "recover from another node, or restore a backup, which loses all later writes"

NO_DATA = "{name} has no data in {data}: check --data, and that its volume is mounted"

SESSION = 1
"""An arbitrary client session ID for the writes that recovery appends to the Raft log."""


class Recovery(NamedTuple):
    """The result of rebuilding a cluster from one surviving node.

    It holds the index and term of that node's last log entry, and which regions were kept or lost.
    """

    last_index: int  # of the node's log
    last_term: int
    regions: RegionPlan
    discards: list[Discard]


def recover_cluster(
    data: Path,
    name: str,
    node: int,
    into: Path | None,
    discard_from: Mapping[int, int] | None = None,
    before_copying: Callable[[Recovery], None] = lambda _: None,
) -> Recovery:
    """Copy a node's data into a new data directory, as the only voter of a new cluster.

    Args:
        data: The old cluster's data directory.
        name: The name of the surviving node.
        node: The ID of the surviving node.
        into: The new data directory, or None to only verify and inspect the node's data. If the
            recovery fails, the directory is marked as unusable.
        discard_from: The first log entry to leave out of the copy, by region.
        before_copying: Is told what will be lost.

    Raises:
        ConfigError: The node has no usable data, an entry cannot be applied or discarded, or the
            copy failed.
    """
    identity = Identity(_cluster_of(data, name), node)
    replayer = Replayer(discard_from or {})
    try:
        with ExitStack() as stack:
            if into is not None:
                stack.enter_context(recovery_target(into, name))
            directory = _open_verified(data / name, identity, stack)
            stage = directory.member.state.stage
            if stage is MemberStage.WAITING or (end := _last_position(_load(directory))) == (0, 0):
                raise ConfigError(NO_DATA.format(name=name, data=data))
            machine = replayer.replay(
                SYSTEM_REGION, SYSTEM_REGION, StateStore(directory.state), _load(directory)
            )
            catalog = machine.catalog.regions
            known = _surviving_members(data, machine)
            del machine  # its memtables may be large, and the copy replays the log again
            held = intact_peers(directory, catalog)
            plan = plan_regions(catalog, node, held)
            _replay_regions(directory, plan, replayer)
            replayer.check_all_found()
            recovery = Recovery(*end, plan, replayer.discards)
            if into is not None:
                before_copying(recovery)
                _copy(directory, name, into, known, recovery)
                if exists(data / EMBEDDED_CONFIG):
                    write_private_file(into / EMBEDDED_CONFIG, (data / EMBEDDED_CONFIG).read_text())
            return recovery
    except (Damaged, CorruptRecord, ReadFailed) as error:
        raise ConfigError(
            f"{data / name} cannot be copied: {error}. If it is damaged, {RECOVERY_HINT}"
        ) from None
    except OSError as error:
        raise ConfigError(f"{data / name} cannot be copied: {error}") from None
    except (StorageUnusable, OutOfSpace, DiskFailed, UnsupportedFeatureLevel) as error:
        raise ConfigError(str(error).replace(REBUILD_HINT, RECOVERY_HINT)) from None


def _cluster_of(data: Path, name: str) -> str:
    """Return the cluster ID in a node's own directory, because cluster.key may be lost."""
    path = data / name
    if not exists(path):
        raise ConfigError(NO_DATA.format(name=name, data=data))
    owner = read_owner(path)
    if owner is None:
        raise ConfigError(
            f"{path / MEMBER_FILE} is missing or damaged: check --data, and that the volume is"
            f" mounted. Otherwise {RECOVERY_HINT}"
        )
    if read_cluster_id(data) not in {"", owner.cluster}:
        raise ConfigError(
            f"{path} belongs to cluster {owner.cluster}, but cluster.key does not: check that the"
            " right volume is mounted. If the key is the wrong one, move it away and run this again"
        )
    return owner.cluster


def _replay_regions(directory: NodeDirectory, plan: RegionPlan, replayer: Replayer) -> None:
    log = LogStore(directory.log)
    states = PeerDirectory(directory.path, directory.member.identity, 0)
    for region, peer in plan.peers:
        with closing(states):
            state = states.open(region, peer)
            replayer.replay(region, peer, state, load_region(log, state, peer))


def _surviving_members(data: Path, machine: StateMachine) -> KnownMembers:
    """Return members.json without the nodes whose addition is lost."""
    known = read_members_file(data)
    nodes = {*machine.catalog.members, *map(node_of, machine.membership.servers())}
    return known._replace(updated=tuple(each for each in known.updated if each.node_id in nodes))


def _open_verified(path: Path, identity: Identity, stack: ExitStack) -> NodeDirectory:
    """Open a node's directory after reading every page and row of its state.

    The new cluster has no other copy from which to repair damage. Loading the log checks all of it.
    """
    member = stack.enter_context(closing(lock_node(path, identity, create_member_key)))
    check_state(identity, path / STATE)
    directory = open_environments(member)
    stack.callback(directory.close_environments)
    return directory


def _load(directory: NodeDirectory) -> RecoveredState:
    return load_region(LogStore(directory.log), StateStore(directory.state), SYSTEM_REGION)


def _last_position(saved: RecoveredState) -> tuple[int, int]:
    _, base, entries, _ = saved
    term = entries[-1].term if entries else base.last_included_term
    return base.last_included_index + len(entries), term


def _copy(
    directory: NodeDirectory, name: str, into: Path, known: KnownMembers, recovery: Recovery
) -> None:
    """Copy the surviving node's data to `into`, the data directory of the recovered cluster."""
    node = directory.member.identity.node
    identity = Identity(read_key(into).cluster, node)
    write_members_file(into, known._replace(cluster_id=identity.cluster))
    copy_node(directory, into / name, identity, create_member_key)
    for file in audit_files(directory.path.parent, name):
        with Path(shutil.copy(file, into)).open("rb") as audit:
            sync(audit.fileno())
    copy_peers(directory, into / name, identity, recovery.regions)
    with ExitStack() as stack:
        copy = _open_verified(into / name, identity, stack)
        for discard in recovery.discards:
            discard.truncate(LogStore(copy.log))
        _force_single_voter(copy, server_of(node, copy.member.state), recovery.regions)


def _force_single_voter(copy: NodeDirectory, server: int, plan: RegionPlan) -> None:
    """Rewrite a copy of a node's Raft log so that the node can form a cluster on its own.

    All entries are marked as committed, and the node becomes the only voter. The other members
    become learners, so that they can rejoin. All client sessions are closed, because clients may
    have received responses to writes that are now lost.
    """
    log, state = LogStore(copy.log), StateStore(copy.state)
    saved = load_region(log, state, SYSTEM_REGION)
    hard_state, base, entries, _ = saved
    _, members = memberships_in(base, entries)[-1]
    learners = tuple(
        sorted(other for other in members.servers() if node_of(other) != node_of(server))
    )
    membership = Membership((server,), learners=learners)
    machine = Replayer({}).replay(SYSTEM_REGION, SYSTEM_REGION, state, saved)
    writes = _recovery_writes(machine, node_of(server), plan)
    requests: tuple[LogRequest, ...] = (SessionOpen(SESSION, INTEGER_MAX), *writes)
    payload = Payload(INITIAL_FEATURE_LEVEL, 0, 0, requests, ends_sessions=True)
    term, (last_index, _) = hard_state.current_term, _last_position(saved)
    added = (
        Entry(term, MEMBERSHIP, encode_membership(membership)),
        Entry(term, COMMAND, encode_payload(payload)),
    )
    committed = hard_state._replace(commit_index=last_index + len(added))
    log.write(SYSTEM_REGION, committed, None, last_index + 1, added)


def _recovery_writes(machine: StateMachine, node: int, plan: RegionPlan) -> list[SessionWrite]:
    """Build the first writes of a cluster that is recovered from a single surviving node.

    The writes make that node a voter and start the recovery of its regions. They also raise the
    revision above any that the old cluster can have reached, so that clients never see the revision
    go backwards, and end every lease that a client holds.
    """
    revision = fresh_unsharded_revision(machine.revision)
    operations = [encode(RecordRecovery(node)), encode(RaiseRevision(revision))]
    if member := machine.catalog.members.get(node):
        operations.append(encode(set_member(node, member.name, member.client, member.peer).command))
    # The revisions of sharded spaces, and the IDs, must also move past any that the old cluster
    # has used. They advance by the time that no earlier restore or recovery has already added.
    skipped_until = max(machine.revision, machine.catalog.backups.restore_revision)
    sharded_revision = LONG_CLOCK.fresh_revision(skipped_until)
    skip = sharded_revision - skipped_until
    operations += (
        encode(each._replace(skip=skip) if isinstance(each, RecoverRegion) else each)
        for each in plan.commands
    )
    operations.append(encode(SkipIds(skip)))
    unaudited = (
        # New sharded spaces start from this record. The audit log must not show it as a restore.
        encode(RecordRestore(0, sharded_revision, is_finished=1)),
        # This write comes last, because it may use up the log entry's budget of work.
        encode(ReissueLeases()),
    )
    # Write as the administrator, in case authentication is enabled.
    return [
        AuditedWrite(SESSION, 1, 1, tuple(operations), OPERATOR, int(time.time() * 1000)),
        SessionWrite(SESSION, 1 + len(operations), 1, unaudited, OPERATOR),
    ]
