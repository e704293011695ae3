"""Membership changes and leadership transfer, as multi-step operations that wait for the result.

Every operation is idempotent, so an interrupted one can be run again.
"""

import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from ...client import Target, op
from ...client._sync.clerk import Clerk
from ...client.admin.monitor import ClusterStatus, describe_exhausted, describe_silent
from ...client.admin.region_info import RegionInfo
from ...client.errors import (
    ErrorCode,
    KvorumError,
    MembershipRejected,
    NotApplied,
    OutcomeUnknown,
    Unavailable,
)
from ...client.target import operator_target
from ...config import (
    DAMAGED,
    PEER_PORT_OFFSET,
    Config,
    ConfigError,
    NodeAddress,
    check_ports,
    checked_node,
    is_loopback,
    join_endpoint,
    member_address,
    parse_zone,
    split_endpoint,
)
from ...config.raft import LAG_MAX
from ...config.settings import HostSettings
from ...host.markers.last_address import previous_address
from ...host.members_file import read_members_file
from ...kv.clerk.op.admin import remove_member, set_member, set_outage, set_zone
from ...messages.meta import OUTAGE_MS
from ...messages.supervisor import ChildState
from ...net.addresses import bound_address, is_free, is_local
from ...platforms.files import exists, list_directory, make_directory, sync_directory
from ..embedded.directory import EVERY_INTERFACE, is_own_name
from ..files.data_directory import has_running_node, has_supervisor
from ..files.deletion import check_cluster, is_node_directory
from ..handle import ClusterHandle, OperationError
from ..status.members import GRACE_S, STALL_TIMEOUT_S, LocalMonitor, OnProgress, query_nodes
from ..status.regions import RegionMap, RegionReader, poll_regions, wait_for_regions
from . import safety
from .processes import apply_action

TRANSFER_TIMEOUT_S = 5.0
REMOVAL_TIMEOUT_S = 60.0
RETRY_S = 0.5

_PROMOTION_RISK = (
    "only {limit} of {total} voters are healthy, so the cluster would lose its quorum if {name}"
    " became a voter and then failed: start or remove the other voters first, or use --force"
    " to accept that risk"
)
_REMOVAL_RISK = (
    "without {name}, only {limit} of {others} voters are healthy, which is not a quorum: start"
    " the other voters first, or use --force to accept downtime until they are back"
)
_FULL_DISK_RISK = (
    "without {name}, only {limit} of {others} voters are healthy and have disk space, which is not"
    " a quorum: free space on {full} first, or use --force to accept downtime for writes"
)
_MOVE_RISK = (
    "while {name} restarts, only {limit} of {total} voters are healthy, which is not a quorum:"
    " start or add other voters first, or use --force to accept the downtime"
)
_REBUILD_RISK = (
    "too few voters are healthy to continue without {name}, and the quorum is lost permanently"
    " unless the others return with their data: start them first, or use --force to risk losing"
    " the writes that only {name} has"
)
_REJECTIONS: dict[ErrorCode | None, str] = {
    ErrorCode.LAST_VOTER: "{name} is the last voter and cannot be removed",
    ErrorCode.MEMBER_EXISTS: "another node was just added with the same ID: add {name} again",
    ErrorCode.REGION_AT_RISK: (
        "region {limit} would have no quorum without {name} (see `kvorum region list`): start the"
        " nodes of its other replicas and wait for their repair, or use --force to accept its"
        " downtime. A rebuild can then lose its latest writes"
    ),
    ErrorCode.MEMBER_BUSY: safety.CHANGE_IN_PROGRESS,
}
_AT_RISK = {ErrorCode.QUORUM_AT_RISK, ErrorCode.REGION_AT_RISK}
_TRANSIENT = {*_AT_RISK, ErrorCode.MEMBER_BUSY}


class ChangeResult(NamedTuple):
    """The outcome of a membership change. If `done` is false, `message` says what is pending."""

    message: str
    node: NodeAddress | None
    done: bool = True


class MemberChanges:
    """Changes the membership of a running cluster. Use it inside `with changes.connected()`.

    Each change waits until it has taken effect, and returns a result that is not `done` if the wait
    times out. It raises `ConfigError` if it is invalid or could lose the quorum.

    Concurrent use from several machines is safe, because the cluster itself rejects any change that
    could make it lose its quorum.

    Args:
        cluster: The cluster to change.
        target: The credentials and encryption for requests. Its endpoints are ignored.
        on_progress: Receives updates while a change waits.
        on_notice: Tells the operator what they must do for a change to complete.
        force: Skip the checks that protect the quorum.
        timeout_s: How long to wait for a node that accepts the connection.
    """

    def __init__(
        self,
        cluster: ClusterHandle,
        target: Target,
        on_progress: OnProgress,
        on_notice: Callable[[str], None],
        *,
        force: bool,
        timeout_s: float,
    ) -> None:
        self._cluster = cluster
        self._target = target
        self._on_progress = on_progress
        self._on_notice = on_notice
        self._force = force
        self._has_begun = False  # whether the cluster has accepted any step of a change
        operator = operator_target(cluster.config)  # another login might see only some regions
        self._regions = RegionReader(
            lambda: operator if operator.credentials else target, timeout_s
        )
        self._monitor = LocalMonitor(cluster, timeout_s)

    @contextmanager
    def connected(self) -> Iterator[None]:
        """Read the members, and close the connections after the block.

        Raises:
            ConfigError: No node responds.
            OperationError: The cluster has no leader.
            OutcomeUnknown: A request has failed after the cluster had accepted an earlier step.
        """
        with self._monitor, self._regions:
            try:
                self._snapshot = self._monitor.read()
                if not self._snapshot.listed:
                    raise ConfigError(self._snapshot.silence)
                yield
            except Unavailable:
                problem = (
                    "cannot change the membership without a leader, even with --force: "
                    + self._monitor.read().no_leader_advice
                )
                error_type = OutcomeUnknown if self._has_begun else OperationError
                raise error_type(self._with_progress(problem)) from None
            except NotApplied as error:
                if not self._has_begun:
                    raise
                raise OutcomeUnknown(self._with_progress(str(error)), code=error.code) from error

    def add(self, name: str, *, learner: bool = False, zone: str | None = None) -> ChangeResult:
        """Add a node as a learner and, unless `learner` is set, promote it once it has caught up.

        If `name` is not a known node, it is assigned a new ID and free ports on this machine.
        `zone` is recorded as its zone, even if it is a member already.
        """
        zone = "" if zone is None else self._checked_zone(name, zone)
        node = self._node_to_add(name)
        if not learner:
            return self._make_voter(node, zone)
        if self._snapshot.kind(node.node_id) == "voter":
            raise ConfigError(f"{name} is already a voter: remove it before adding it as a learner")
        return self._make_learner(node, zone)

    def promote(self, name: str) -> ChangeResult:
        """Promote a learner to a voter."""
        return self._make_voter(self._member(name))

    def remove(self, name: str) -> ChangeResult:
        """Remove a member, given by name or ID, once its regions have moved to other nodes."""
        self._check_config_is_current(name)
        node_id = self._node_id(name)
        node = self._snapshot.addresses.get(node_id)
        self._submit(remove_member(node_id, force=self._force), node_id, name, _REMOVAL_RISK)
        if obstacle := self._wait_for_regions(name, lambda regions: regions.held_by(node_id)):
            message = f"{name} will be removed once it has no regions, but {obstacle}"
            return ChangeResult(message, node, done=False)
        for snapshot in self._monitor.poll_for(REMOVAL_TIMEOUT_S):
            # Also wait for the supervisor to release the node, so that its data can be deleted.
            is_removed = snapshot.listed and not snapshot.is_member(node_id)
            if is_removed and not (node and node.name in self._cluster.reports()):
                self._snapshot = snapshot
                return ChangeResult(f"removed {name}", node)
        return ChangeResult(
            f"{name} is not removed yet: see `kvorum member list`", node, done=False
        )

    def replace(self, old: str, new: str) -> ChangeResult:
        """Replace the member `old` with the node `new`.

        `new` first catches up as a learner. It is then promoted to voter, and `old` is removed. If
        `old` is down, it is removed before the promotion, so that the quorum does not grow.
        """
        self._check_config_is_current(old)
        old_id = self._node_id(old)
        node = self._node_to_add(new, replacing=old_id)
        if old_id == node.node_id:
            raise ConfigError(f"{new} cannot replace itself: use `kvorum member rebuild {new}`")
        is_voter = self._snapshot.kind(node.node_id) == "voter"
        # An interrupted replacement has a voter to spare, such as the fourth.
        voters = self._snapshot.voters - self._snapshot.draining
        if is_voter and old_id in voters and len(voters) % 2:
            raise ConfigError(
                f"{new} is already a voter, at {node.client}, so this would leave only"
                f" {len(voters) - 1} voters: check `kvorum member list`. If that is intended, or a"
                f" replacement was interrupted, run `kvorum member remove {old}`"
            )
        if not is_voter and not (result := self._make_learner(node)).done:
            return result
        steps = [partial(self._make_voter, node), partial(self.remove, old)]
        if self._is_down(old_id):
            steps.reverse()  # otherwise the dead node would count towards a larger quorum
        for step in steps:
            if not (result := step()).done:
                return result
        return ChangeResult(f"replaced {old} with {new}", node)

    def rebuild(self, name: str) -> ChangeResult:
        """Wipe a local node and resync it from the others. Its old data is kept for inspection."""
        cluster, node = self._cluster, self._member(name)
        kind = self._snapshot.kind(node.node_id)
        directory, old_data = cluster.data / name, cluster.data / f"{name}{DAMAGED}"
        is_joining = node.node_id in self._snapshot.waiting - self._snapshot.damaged
        was_interrupted = exists(old_data) and is_joining
        # Behind NAT, only its directory shows that a node runs on this machine.
        has_data = cluster.config.host.listen_address and (exists(directory) or exists(old_data))
        if not (has_data or cluster.runs(node)):
            raise ConfigError(f"the data of {name} is on {node.host}: run this command there")
        check_cluster([directory], cluster.cluster_id)
        if exists(directory) and not is_node_directory(directory):
            raise ConfigError(f"{directory} holds other files: check --data, or move them away")
        if kind == "voter" and len(self._snapshot.voters) <= 2:
            raise ConfigError(
                f"wiping {name} would lose the quorum permanently: grow the cluster to three"
                f" voters first. If {name} cannot start, check its log and its volume. As a last"
                " resort, run `kvorum recover` on another node or restore a backup, which loses the"
                " writes that are not in that copy"
            )
        self._check_regions(safety.region_rebuild_risk, node)
        with self._outage(node) as expires_at:
            if exists(directory) and not was_interrupted:
                self._move_aside(name, old_data, expires_at)
            elif not exists(old_data):
                self._stop(name)  # the process may have outlived its directory
        note = f"; its old data is in {old_data}" if exists(old_data) else ""
        if not has_supervisor(cluster.data):
            return ChangeResult(f"start {name} to resync it{note}", node, done=False)
        apply_action(cluster, "start", name)
        self._monitor.poller.discard_responses()
        result = self._make_learner(node) if kind == "learner" else self._make_voter(node)
        if was_interrupted:  # it may have rejoined just before its outage was reserved
            self._release(node)
        unrepaired = partial(_unrepaired, node.node_id)
        if result.done and (obstacle := self._wait_for_regions(name, unrepaired)):
            result = ChangeResult(f"{result.message}, but {obstacle}", node, done=False)
        return result._replace(message=result.message + note)

    def move(self, name: str, address: str) -> ChangeResult:
        """Change the `host:port` on which a member serves clients.

        The member's peer (Raft) port changes by the same offset as its client port. If the old and
        new addresses are both on this machine, the node is restarted there and keeps its data.
        """
        before = self._member(name)
        node = _with_address(before, address)
        if node.client == self._cluster.config.moved_from.get(name):
            raise ConfigError(
                f"moved_from in the config says that {name} has left {node.client}: to move it"
                " back, first delete that entry on every host, and restart the nodes"
            )
        self._check_address(node)
        self._check_ports_free(node, before)
        self._check_regions(safety.region_stop_risk, node)
        self._register(node, voter=self._snapshot.kind(node.node_id) != "learner", risk=_MOVE_RISK)

        def has_moved(snapshot: ClusterStatus) -> bool:
            is_back = bool(snapshot.leader) and node.node_id in snapshot.participating
            is_listed = snapshot.addresses[node.node_id] == node
            return is_listed and is_back and not self._awaits_supervisor(node, snapshot)

        if self._wait(node, has_moved):
            self._release(node)
            return ChangeResult(f"moved {name} to {node.client}", node)
        return ChangeResult(
            f"{name} is expected at {node.client}: start it there", node, done=False
        )

    def transfer(self, name: str) -> ChangeResult:
        """Transfer leadership to a voter."""
        node = self._node(name)
        if node.node_id not in self._snapshot.voters:
            raise ConfigError(f"{name} cannot become the leader: it is not a voter")
        if self._is_down(node.node_id):
            raise ConfigError(f"{name} cannot become the leader: it is not responding")
        with self._clerk() as clerk:
            clerk.admin.transfer_leadership(node.node_id)
        for snapshot in self._monitor.poll_for(TRANSFER_TIMEOUT_S):
            if snapshot.leader == node.node_id:
                return ChangeResult(f"{name} is the leader", node)
        return ChangeResult(
            f"{name} did not become the leader: it may be lagging", node, done=False
        )

    def _make_learner(self, node: NodeAddress, zone: str = "") -> ChangeResult:
        self._register(node, voter=False, zone=zone)

        def has_caught_up(snapshot: ClusterStatus) -> bool:
            status = snapshot.statuses.get(node.node_id)
            if not (status and status.leader and status.applied_index):
                return False
            return snapshot.commit_index - status.applied_index <= LAG_MAX

        if self._wait(node, has_caught_up):
            return ChangeResult(f"{node.name} is a learner and has caught up", node)
        return self._pending(node)

    def _make_voter(self, node: NodeAddress, zone: str = "") -> ChangeResult:
        # Registering a node that is being drained cancels its removal.
        if node.node_id not in self._snapshot.voters - self._snapshot.draining:
            self._register(node, voter=True, zone=zone)
        elif zone:
            self._submit(set_zone(node.node_id, zone), node.node_id, node.name, risk="")

        def is_voting(snapshot: ClusterStatus) -> bool:
            # A node that lost its disk is still listed as a voter, so check that it is active.
            return bool(snapshot.leader) and node.node_id in snapshot.voters & snapshot.active

        is_done = self._wait(node, is_voting)
        return ChangeResult(f"{node.name} is a voter", node) if is_done else self._pending(node)

    def _register(
        self, node: NodeAddress, *, voter: bool, zone: str = "", risk: str = _PROMOTION_RISK
    ) -> None:
        """Write a node's address and role to the cluster's desired membership.

        The leader then makes the corresponding Raft configuration change in the background.
        """
        build = partial(set_member, learner=not voter)
        is_new = not self._snapshot.is_member(node.node_id)
        fields = node.node_id, node.name, node.client, node.peer
        request: op.Request[Any] = build(*fields, new=is_new, force=self._force)
        if zone:  # in one transaction, so that the node gets no replica before it has its zone
            request = op.txn(then=[request, set_zone(node.node_id, zone)])
        self._submit(request, node.node_id, node.name, risk)

    @contextmanager
    def _outage(self, node: NodeAddress) -> Iterator[float]:
        """Tell the cluster that the `with` block is about to wipe `node`.

        The cluster rejects this if it could cost a quorum. Otherwise it counts the node as down
        when it checks other changes. That ends early if the block raises `ConfigError`. The block
        receives the `time.monotonic()` value after which it must not wipe the node.
        """
        snapshot = self._snapshot
        expires_at = math.inf if self._force else time.monotonic() + OUTAGE_MS / 1000
        may_vote = node.node_id in snapshot.voters or snapshot.has_regions
        is_reserved = snapshot.leader or (may_vote and not self._force)
        if is_reserved:
            request = set_outage(node.node_id, active=True, force=self._force)
            self._submit(request, node.node_id, node.name, _REBUILD_RISK)
        try:
            yield expires_at
        except ConfigError:
            if is_reserved:
                self._release(node)
            raise

    def _release(self, node: NodeAddress) -> None:
        with self._clerk() as clerk, suppress(KvorumError):  # the reservation expires anyway
            clerk.call(set_outage(node.node_id, active=False))

    def _submit(self, request: op.Request[Any], node_id: int, name: str, risk: str) -> None:
        """Send a membership command, or raise `ConfigError` if the cluster keeps rejecting it.

        `risk` is the error message for a change that could cost the quorum.
        """
        started = time.monotonic()
        with self._clerk(excluding=node_id) as clerk:
            while True:
                try:
                    clerk.call(request)
                except MembershipRejected as error:
                    template = self._explanation(error, node_id, risk)
                    if time.monotonic() - started >= self._retry_for_s(error, template):
                        voters = self._snapshot.voters
                        message = template.format(
                            name=name,
                            limit=error.limit,
                            total=len(voters),
                            others=len(voters - {node_id}),
                            full=", ".join(self._full_voters(excluding=node_id)),
                        )
                        if silence := describe_silent(self._snapshot.members):
                            message += f". {silence}"
                        others = (each for each in self._snapshot.members if each.id != node_id)
                        may_need_space = error.code in _AT_RISK and template != _FULL_DISK_RISK
                        if may_need_space and (no_space := describe_exhausted(others)):
                            message += f". {no_space}"
                        raise ConfigError(self._with_progress(message)) from None
                else:
                    self._has_begun = True
                    return
                for _ in self._monitor.poll_for(RETRY_S):
                    pass  # keeps the statuses current
                self._refresh()

    def _with_progress(self, problem: str) -> str:
        if not self._has_begun:
            return problem
        return (
            f"{problem}. The cluster has already accepted a part of the change: see `kvorum member"
            " list`, and repeat the command to finish it"
        )

    def _explanation(self, rejection: MembershipRejected, node_id: int, risk: str) -> str:
        """Return the template of the error message for a rejected change."""
        if rejection.code in _REJECTIONS:
            return _REJECTIONS[rejection.code]
        all_are_running = self._snapshot.voters <= self._snapshot.participating
        if risk == _REMOVAL_RISK and all_are_running and self._full_voters(excluding=node_id):
            return _FULL_DISK_RISK
        return risk

    def _full_voters(self, excluding: int) -> list[str]:
        snapshot = self._snapshot
        voters = (node for node in snapshot.nodes if node.id in snapshot.voters - {excluding})
        return [node.name for node in voters if snapshot.health(node.id).disk.is_full]

    def _retry_for_s(self, rejection: MembershipRejected, template: str) -> float:
        """Return for how long to repeat a change that the cluster has rejected."""
        if rejection.code not in _TRANSIENT:
            return 0
        # The leader does not count a lagging voter as healthy, but a running one will catch up.
        needs_healthy_voters = template in (_PROMOTION_RISK, _REMOVAL_RISK)
        is_lag = needs_healthy_voters and self._snapshot.voters <= self._snapshot.active
        return STALL_TIMEOUT_S if is_lag else GRACE_S

    def _refresh(self) -> None:
        """Read the cluster's status again. If no node answers, keep the previous one."""
        snapshot = self._monitor.read()
        if snapshot.listed:
            self._snapshot = snapshot

    def _clerk(self, excluding: int = 0) -> Clerk:
        """Create a client that connects to the nodes that are responding.

        The node with the ID `excluding` is left out, unless it is the only one.
        """
        responding = self._snapshot.statuses.keys()
        node_ids = responding - {excluding} or responding
        endpoints = [self._snapshot.endpoint(node_id) for node_id in node_ids]
        timeout_s = self._monitor.poller.timeout_s
        active_voters = self._snapshot.voters & self._snapshot.active
        if (
            len(active_voters) >= self._snapshot.quorum
        ):  # a slow spell must not end a change halfway
            timeout_s = max(timeout_s, STALL_TIMEOUT_S)
        return Clerk(self._target._replace(endpoints=endpoints), timeout=timeout_s)

    def _wait(self, node: NodeAddress, condition: Callable[[ClusterStatus], bool]) -> bool:
        snapshot = self._snapshot
        is_supervised = self._cluster.runs(node) and has_supervisor(self._cluster.data)
        is_running = (
            snapshot.addresses.get(node.node_id) == node and node.node_id in snapshot.statuses
        )
        if not is_supervised and not is_running:
            self._on_notice(
                f"waiting for {node.name}: start it at {node.client} (peer_port {node.peer_port}),"
                " and make sure that it runs nowhere else"
            )
        is_done = self._monitor.wait_for(node, condition, self._on_progress, self._on_notice)
        self._refresh()
        return is_done

    def _awaits_supervisor(self, node: NodeAddress, snapshot: ClusterStatus) -> bool:
        """Return whether the local supervisor has yet to save a node's move, and to restart it.

        A node that listens on all interfaces already answers at its new address before that.
        """
        cluster = self._cluster
        if not (cluster.runs(node) and has_supervisor(cluster.data)):
            return False
        # `known_members` has the old address, so it would take the restarted node for a copy.
        saved = read_members_file(cluster.data).nodes(cluster.configured)
        if node.client not in {each.client for each in saved}:
            return True
        process = cluster.reports().get(node.name)
        if process is None or process.state is ChildState.STOPPING:
            return True
        return process.pid not in (None, snapshot.statuses[node.node_id].pid)

    def _pending(self, node: NodeAddress) -> ChangeResult:
        message = (
            f"{node.name} will join once it is running and has caught up: see `kvorum member list`"
        )
        if obstacle := self._monitor.obstacle:
            message = f"{node.name} has not joined yet, because {obstacle}"
        return ChangeResult(message, node, done=False)

    def _check_regions(self, risk: Callable[[RegionMap, int, str], str], node: NodeAddress) -> None:
        """Refuse early, to name all regions at risk. The cluster's own check names only one."""

        def check(snapshot: ClusterStatus) -> str:
            return risk(self._regions.read(snapshot), node.node_id, node.name)

        if self._force:
            return
        if description := self._monitor.persistent(check):
            raise ConfigError(description)

    def _wait_for_regions(
        self, name: str, find_pending: Callable[[RegionMap], list[RegionInfo]]
    ) -> str:
        maps = poll_regions(self._monitor, self._regions)
        return wait_for_regions(maps, name, find_pending, self._on_progress)

    def _is_down(self, node_id: int) -> bool:
        return bool(
            self._monitor.persistent(lambda latest: "" if node_id in latest.statuses else "down")
        )

    def _members(self) -> list[NodeAddress]:
        snapshot = self._snapshot
        return [node for node in snapshot.addresses.values() if snapshot.is_member(node.node_id)]

    def _find(self, name: str) -> NodeAddress | None:
        return next((node for node in self._snapshot.addresses.values() if node.name == name), None)

    def _node(self, name: str) -> NodeAddress:
        if node := self._find(name):
            return node
        names = ", ".join(sorted(member.name for member in self._members()))
        raise ConfigError(f"unknown node {name}: the members are {names}")

    def _member(self, name: str) -> NodeAddress:
        node = self._node(name)
        if not self._snapshot.is_member(node.node_id):
            raise ConfigError(f"{name} is not a member: run `kvorum member add {name}`")
        if node.node_id in self._snapshot.draining:
            raise ConfigError(f"{name} is being removed: run `kvorum member add {name}` to keep it")
        return node

    def _node_id(self, name: str) -> int:
        """Return the node ID for a command-line argument, which is a node name or a numeric ID."""
        if not self._find(name) and name.isdecimal() and int(name) in self._snapshot.listed:
            return int(name)
        return self._node(name).node_id

    def _checked_zone(self, name: str, zone: str) -> str:
        zone = parse_zone("--zone", zone)
        node = self._find(name)
        configured = node.zone if node else ""
        if node is None or self._cluster.runs(node):
            configured = self._cluster.config.host.zone or configured
        if configured and configured != zone:
            raise ConfigError(
                f"the config puts {name} in the zone {configured}, not {zone}: change the config,"
                " or omit --zone"
            )
        return zone

    def _check_config_is_current(self, name: str) -> None:
        """Raise `ConfigError` if the config and the cluster mean different nodes by this name."""
        node = next((each for each in self._cluster.config.nodes if each.name == name), None)
        if node is None:
            return
        for member in filter(None, map(member_address, self._snapshot.listed.values())):
            is_related = member.name == name or member.node_id == node.node_id
            if is_related and member != node._replace(zone=""):
                raise ConfigError(
                    f"the config has {name} (ID {node.node_id}) at {node.client}, but {member.name}"
                    f" (ID {member.node_id}) is already a member at {member.client}. The config may"
                    " be an outdated copy: make it agree with `kvorum member list`, and give a new"
                    " node an unused name and ID. To change an address, use `kvorum member move`"
                )

    def _node_to_add(self, name: str, replacing: int = 0) -> NodeAddress:
        self._check_config_is_current(name)
        directory, node = self._cluster.data / name, self._find(name)
        if node is None:
            node = self._allocate_node(name)
            if list_directory(directory):
                raise ConfigError(f"{directory} is not empty: move it away or choose another name")
            if self._cluster.embedded_node:
                make_directory(directory)  # see `ClusterHandle.runs`
        self._check_address(node, replacing)
        was_removed = self._snapshot.kind(node.node_id) == "removed"
        if was_removed and is_local(node.host) and exists(directory) and not self._is_empty(name):
            raise ConfigError(
                f"{name} was removed, but its old data remains: stop it, and move {directory} out"
                " of the data directory"
            )
        return node

    def _is_empty(self, name: str) -> bool:
        """Return whether the node already runs on a new directory, as it does in a new pod."""
        report = query_nodes(self._cluster).get(name)
        return report is not None and report.status.last_index == 0

    def _allocate_node(self, name: str) -> NodeAddress:
        """Choose an unused ID and the next free ports on this machine."""
        config = self._cluster.config
        nodes = self._snapshot.addresses
        if private := [node for node in nodes.values() if not node.client_port]:
            raise ConfigError(
                f"other nodes cannot reach {private[0].name}, which has no address: pass `address`"
                " to kvorum.open, or run `kvorum member move`"
            )
        local = [node for node in nodes.values() if is_local(node.host)]
        if not local:
            raise ConfigError(
                f"cannot choose an address for {name}, because no member runs on this machine:"
                f" add {name} to the config file, or run this command on a member's machine"
            )
        host = local[0].host
        taken = {port for node in nodes.values() for port in config.ports(node).values()}

        def next_free(after: int) -> int:
            port = next(p for p in count(after + 1) if p not in taken and is_free(p, host))
            taken.add(port)
            return port

        node_id = max(*nodes, *self._snapshot.listed) + 1
        client_port = next_free(max(node.client_port for node in local))
        peer_port = next_free(max(node.peer_port for node in local))
        return checked_node("node", NodeAddress(name, node_id, host, client_port, peer_port))

    def _check_address(self, node: NodeAddress, replacing: int = 0) -> None:
        """Raise `ConfigError` if a node's address cannot work alongside those of the members.

        The node's ports must not clash with another member's. Nodes on different machines must not
        use loopback addresses, because they could not reach each other.
        """
        members = self._members()
        for other in members:
            is_same = other.node_id == node.node_id
            for near, far in [(other, node)] if is_same else [(other, node), (node, other)]:
                if is_loopback(near.host) and not is_local(far.host):
                    raise ConfigError(
                        f"a node on {far.host} cannot reach {near.name} at the loopback address"
                        f" {near.client}: give every node a network address first, with"
                        " `kvorum member move`"
                    )
        others = [other for other in members if other.node_id not in {node.node_id, replacing}]
        check_ports(self._cluster.config.with_nodes([*others, node]))

    def _check_ports_free(self, node: NodeAddress, before: NodeAddress) -> None:
        ports = _local_ports(self._config_of(before), node)
        for address, port in sorted(ports - self._own_ports(node, before)):
            if not is_free(port, address):
                raise ConfigError(f"port {port} is in use by another program: choose another")

    def _own_ports(self, node: NodeAddress, before: NodeAddress) -> set[tuple[str, int]]:
        """Return the local ports on which a node that is about to move may itself be listening."""
        config, data = self._config_of(before), self._cluster.data
        configured = {each.name: each.peer for each in self._cluster.configured}
        if configured.get(node.name) != node.peer:
            return _local_ports(config, before)
        if node.node_id in self._snapshot.statuses and is_local(before.host):
            return _local_ports(config, before)  # it still answers at its old address
        if exists(data / node.name) and not has_running_node(data, node.name):
            return set()
        # The node may already have been restarted at its configured address, which is the new one.
        ports = _local_ports(config, node)
        if last := previous_address(data, node):
            # It has not served clients at the new address yet, so it can hold the new client port
            # only if that was one of its old ports.
            old = _with_address(node, last.addressing.client)
            if node.client_port not in (old.client_port, old.peer_port):
                return {(address, port) for address, port in ports if port != node.client_port}
        return ports

    def _config_of(self, node: NodeAddress) -> Config:
        """Return the settings that decide where a node listens.

        An embedded node of another directory has its own, so assume those that `open` writes.
        """
        if self._cluster.embedded_node in {"", node.name}:
            return self._cluster.config
        listens_everywhere = is_local(node.host) and is_own_name(node.host)
        listen_address = EVERY_INTERFACE if listens_everywhere else None
        return Config(host=HostSettings(listen_address=listen_address))

    def _move_aside(self, name: str, destination: Path, expires_at: float) -> None:
        if exists(destination):
            raise ConfigError(
                f"{destination} is left over from an earlier rebuild: move it away, or delete it"
                " if you no longer need that data"
            )
        self._stop(name)
        if time.monotonic() >= expires_at:
            raise ConfigError(
                f"{name} was stopped but not wiped, because the quorum check is out of date:"
                " run the command again"
            )
        (self._cluster.data / name).rename(destination)
        sync_directory(self._cluster.data)

    def _stop(self, name: str) -> None:
        if has_supervisor(self._cluster.data):
            apply_action(self._cluster, "stop", name)
        if has_running_node(self._cluster.data, name):
            raise ConfigError(f"{name} is running without a supervisor: stop it first")


def _local_ports(config: Config, node: NodeAddress) -> set[tuple[str, int]]:
    """Return the numeric address and the number of each port that a node opens on this machine."""
    if not (node.client_port and is_local(node.host)):
        return set()
    listened = (config.listen_address(node, purpose) for purpose in ("client", "peer"))
    return {(address, port) for host, port in listened if (address := bound_address(host))}


def _unrepaired(node_id: int, regions: RegionMap) -> list[RegionInfo]:
    """Return the regions whose replica on the wiped node `node_id` is not yet a voter again."""
    return [
        region
        for region in regions.serving
        if any(peer.node == node_id and peer.state != "voter" for peer in region.peers)
    ]


def _with_address(node: NodeAddress, address: str) -> NodeAddress:
    host, port = split_endpoint(address)
    if not host or not port.isdecimal() or address != join_endpoint(host, port):
        raise ConfigError(f"invalid address {address}: it must be HOST:PORT or [IPV6]:PORT")
    offset = node.peer_port - node.client_port or PEER_PORT_OFFSET
    moved = node._replace(host=host, client_port=int(port), peer_port=int(port) + offset)
    return checked_node("node", moved)
