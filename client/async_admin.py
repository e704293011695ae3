"""Cluster administration: node status, membership, maintenance, users and roles."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from ..actors.clerk.connections import Target
from ..kv.clerk import op
from ..kv.clerk.admin import NodeRequest
from ..kv.clerk.op import Consistency, Request, Text
from ..kv.commands.regions import (
    MergeRegions,
    MovePeer,
    RecoverRegion,
    SetRegionLeader,
    SplitRegion,
)
from ..messages.access import (
    AUTH_ENABLED,
    ROLE_PREFIX,
    SECRETS_MAX,
    USER_PREFIX,
    USERS,
    Permission,
    User,
    decode_role,
    decode_user,
    digest_of,
    encode_role,
    encode_user,
    password_secret,
)
from ..messages.client import (
    ClientList,
    ClientRequest,
    ClientsRequest,
    Counters,
    CountersRequest,
    ListedMember,
    Login,
    MemberList,
    MembersRequest,
    PeerList,
    PeersRequest,
    RaftView,
    RaftViewRequest,
    Samples,
    SamplesRequest,
    Status,
    StatusRequest,
    TraceRow,
)
from ..messages.codec import INTEGER_MAX
from ..messages.errors import ErrorCode
from ..messages.meta import Alarm
from ..messages.peer import SYSTEM_REGION
from ..messages.regions import REPORT_NUMBERS, Boundary, PeerReport, RegionRecord, ShardedSpace
from .async_link import AsyncLinked
from .auth import Access, UserInfo, fingerprint_of, make_permission, new_salt, new_secret
from .errors import (
    ClerkClosed,
    CrossShard,
    InvalidRequest,
    NoSuchSpace,
    NotApplied,
    OutcomeUnknown,
    RegionBusy,
    WrongVersion,
)
from .regions import RegionInfo, descendants, describe_region, pending_successor, recovery_refusal
from .status import draining_nodes, leadership

T = TypeVar("T")

logger = logging.getLogger("kvorum")

STATUS_TIMEOUT_S = 1.0

POLL_S, REGION_TIMEOUT_S = 0.05, 600.0
"""The polling interval and the default timeout when waiting for a split, move or transfer."""

CONFIRM_TIMEOUT_S = 10.0
"""How long a change to users or roles waits for the nodes to apply it."""

Node = str | int
"""A node's client address as host:port, its name, or its ID."""

Permissions = tuple[Permission, ...]


class AsyncAdmin(AsyncLinked):
    """The administrative API, available as `clerk.admin`.

    Monitoring calls, such as `status`, go to one specific node and work without a leader. They
    raise `Unavailable` if the node does not respond. Of these calls, only `clients` needs a login,
    and only `status` works while the node is bootstrapping.

    Identify a node by its client address (`host:port`), name or ID. Looking up a name or ID costs
    an extra round of status requests. Timeouts are in seconds.

    When authentication is enabled, all changes require the `admin` permission. A client that can
    read the cluster.key file is always an administrator, so the operator cannot be locked out.
    An empty user or role name raises `ValueError`.

    Each node checks requests for sharded spaces against its own copy of the users and roles. If a
    sharded space exists, a change therefore waits until every reachable node has applied it, and
    logs a warning that names the nodes that have not.
    """

    @property
    def target(self) -> Target:
        """The connection settings (endpoints, login and encryption) of the underlying client."""
        return self._transport.target

    def __repr__(self) -> str:
        return f"<AsyncAdmin {','.join(self._transport.target.endpoints)}>"

    # Monitoring

    async def status(self, node: Node, *, timeout: float = STATUS_TIMEOUT_S) -> Status:
        """Return a node's role, term and log indexes.

        Raises:
            LookupError: No node with this name or ID responded.
        """
        status: Status = await self._request(node, StatusRequest, timeout)
        return status

    async def statuses(
        self, endpoints: Iterable[str] | None = None, *, timeout: float = STATUS_TIMEOUT_S
    ) -> dict[str, Status | None]:
        """Request the status of several nodes at once.

        Args:
            endpoints: Client addresses. The default is every node that the clerk knows.
            timeout: How long to wait for the slowest node, in seconds.

        Returns:
            A dict from address to status, with None for a node that did not respond.

        Raises:
            WrongVersion: A node has an incompatible version.
        """
        router = self._transport.router
        if endpoints is None:
            endpoints = router.endpoints if router else self._transport.target.endpoints
        calls = {
            endpoint: self._transport.start(NodeRequest[Status](endpoint, StatusRequest, timeout))
            for endpoint in endpoints
        }
        statuses: dict[str, Status | None] = dict.fromkeys(calls)
        for endpoint, call in calls.items():
            try:
                statuses[endpoint] = await self._transport.wait(call)
            except WrongVersion:
                raise
            except NotApplied:
                continue
        if self._transport.is_closed:
            raise ClerkClosed("the client is closed")
        return statuses

    async def leader(self, *, timeout: float = STATUS_TIMEOUT_S) -> str | None:
        """Return the leader's name, or None if no known node claims to lead the latest term."""
        statuses = await self.statuses(timeout=timeout)
        return leadership(filter(None, statuses.values())).leader

    async def counters(self, node: Node, *, timeout: float = STATUS_TIMEOUT_S) -> dict[str, int]:
        """Return a dict from metric name to value, with all of a node's counters and gauges.

        Raises:
            LookupError: No node with this name or ID responded.
        """
        response: Counters = await self._request(node, CountersRequest, timeout)
        return dict(response.counters)

    async def raft_view(
        self,
        node: Node,
        *,
        after: int = 0,
        every: int = 1,
        region: int = SYSTEM_REGION,
        timeout: float = STATUS_TIMEOUT_S,
    ) -> RaftView:
        """Return a node's Raft state and the Raft messages that it has recently recorded.

        A node records messages only for a few seconds after each call, so call this repeatedly.

        Args:
            node: The node's client address, name or ID.
            after: Return only messages recorded after this timestamp.
            every: Sample the messages, recording one per this many log entries or ReadIndex rounds.
            region: The region whose Raft group to show.
            timeout: How long to wait, in seconds.

        Raises:
            LookupError: No node with this name or ID responded.
        """
        build = partial(RaftViewRequest, after=after, every=every, region=region)
        view: RaftView = await self._request(node, build, timeout)
        return view

    async def samples(
        self, node: Node, *, timeout: float = STATUS_TIMEOUT_S
    ) -> tuple[TraceRow, ...]:
        """Return a node's metrics for each second of the last ten minutes.

        Raises:
            LookupError: No node with this name or ID responded.
        """
        response: Samples = await self._request(node, SamplesRequest, timeout)
        return response.rows

    async def clients(self, node: Node, *, timeout: float = STATUS_TIMEOUT_S) -> ClientList:
        """Return the most recently active client sessions, and the key ranges watched on a node.

        Raises:
            LookupError: No node with this name or ID responded.
        """
        endpoint = await self._resolve(node, timeout)
        if credentials := self._transport.target.credentials:
            if not credentials.secret:
                await self._call(op.spaces(timeout=timeout))  # derives the secret, if it is needed
            router = self._transport.router
            if secret := credentials.secret or (router and router.secret):
                login = partial(Login, user=credentials.user, secret=secret.hex())
                await self._request(endpoint, login, timeout)
        clients: ClientList = await self._request(endpoint, ClientsRequest, timeout)
        return clients

    # Membership

    async def members(
        self, node: Node | None = None, *, timeout: float | None = None
    ) -> list[ListedMember]:
        """List the members of the cluster.

        Args:
            node: Read this node's local copy of the list instead of the leader's, which works
                without a quorum. The result then includes removed members, and the cluster's
                initial members may have an empty `name`.
            timeout: How long to wait for each request, in seconds.

        Raises:
            LookupError: No node with this name or ID responded.
        """
        if node is not None:
            response: MemberList = await self._request(node, MembersRequest, timeout)
            return list(response.members)
        await self._call(op.spaces(timeout=timeout))  # finds the leader
        assert self._transport.router is not None
        listed = await self.members(self._transport.router.session().endpoint, timeout=timeout)
        members = [member for member in listed if member.kind != "removed"]
        statuses = await self.statuses(one.client for one in members if one.client and not one.name)
        names = {status.node: status.name for status in statuses.values() if status}
        return [one._replace(name=one.name or names.get(one.node, "")) for one in members]

    async def set_member(
        self,
        node: int,
        name: str,
        client: str,
        peer: str,
        *,
        learner: bool = False,
        new: bool = False,
        force: bool = False,
        timeout: float | None = None,
    ) -> None:
        """Add a node to the cluster's desired membership, or update its addresses or role.

        The leader applies the change in the background. If a voter gets a new peer address, the
        quorum checks of other membership changes assume for 30 seconds that it is down.

        Args:
            node: The node's ID.
            name: The node's name.
            client: Its address for clients, as host:port.
            peer: Its address for other nodes.
            learner: Keep it a non-voting member instead of promoting it once it has caught up.
            new: Fail if another member has this ID or name, instead of updating that member.
            force: Skip the check that enough healthy voters remain for a quorum.
            timeout: How long to wait, in seconds.

        Raises:
            MembershipRejected: The change could cost the quorum, or `new` is set and the ID or the
                name is taken.
            TooLarge: The ID is not between 1 and 65,535, the name or an address exceeds 300 bytes,
                or the cluster has too many members.
        """
        build = op.set_learner if learner else op.set_member
        await self._call(build(node, name, client, peer, new=new, force=force, timeout=timeout))

    async def remove_member(
        self, node: int, *, force: bool = False, timeout: float | None = None
    ) -> None:
        """Remove the node with this ID from the cluster's desired membership.

        The leader applies the change in the background. `force` skips the quorum check.

        Raises:
            MembershipRejected: The healthy voters that remain would not be a quorum, or the node is
                the last voter.
            TooLarge: The ID is not between 1 and 65,535, or too many nodes have been removed.
        """
        await self._call(op.remove_member(node, force=force, timeout=timeout))

    async def set_outage(
        self, node: int, *, active: bool, force: bool = False, timeout: float | None = None
    ) -> None:
        """Announce that a node is about to be stopped or wiped, or withdraw the announcement.

        With `active=True`, the cluster counts the node as down for 30 seconds when it checks
        whether a membership change or another outage would break the quorum, and places no new
        region replicas on it. `active=False` ends this early. `force` skips the checks below.

        Raises:
            MembershipRejected: The other healthy voters are not a quorum, in the cluster or in one
                of the node's regions.
        """
        await self._call(op.set_outage(node, active=active, force=force, timeout=timeout))

    async def transfer_leadership(self, node: int = 0, *, timeout: float | None = None) -> None:
        """Ask the leader to transfer leadership to the node with this ID.

        With the default ID of 0, the most up-to-date voter is chosen. The call returns once the
        request is committed, before the transfer completes.
        """
        await self._call(op.transfer_leadership(node, timeout=timeout))

    # Regions of sharded spaces

    async def regions(
        self,
        space: Text = b"",
        *,
        include_sealed: bool = False,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> list[RegionInfo]:
        """List the regions of one sharded space, or of all spaces, ordered by space and key.

        Args:
            space: The name of the space. By default, all spaces that the user may access.
            include_sealed: Also list the regions that are not serving: old regions that are kept
                for their history, and new regions whose split or merge has not finished.
            consistency: With "stale", any node can list the regions, even without a quorum.
            timeout: How long to wait for each page of the list, in seconds.
        """
        spaces, records = await self._catalog(space, consistency, timeout)
        reports = await self._peer_reports({peer.node for each in records for peer in each.peers})
        regions = [describe_region(record, spaces[record.space], reports) for record in records]
        listed = [
            each
            for each in regions
            if include_sealed or each.is_serving or not (each.parents or each.children)
        ]
        return sorted(listed, key=lambda region: (region.space, region.start, region.id))

    async def is_sharded(self, space: Text, *, timeout: float | None = None) -> bool:
        """Return whether a space is sharded. Returns False if the user has no permission in it."""
        request = op.regions(space, INTEGER_MAX, timeout=timeout)
        return bool(space and (await self._call(request)).spaces)

    async def peers(self, node: Node, *, timeout: float = STATUS_TIMEOUT_S) -> list[PeerReport]:
        """Return a status report for each region replica on a node. Reports are up to 1 s old."""
        response: PeerList = await self._request(node, PeersRequest, timeout)
        return _peer_reports(response)

    async def split_region(
        self, space: Text, key: Text, *, keep: bool = True, timeout: float = REGION_TIMEOUT_S
    ) -> bool:
        """Split the region that holds `key` in two, and wait until the split is complete.

        The second region starts at the shard key of `key`: its prefix through the space's first
        shard separator, such as `user1/`, or the whole key if it contains no separator. With
        `keep`, automatic merging never removes this boundary, even if it existed before.

        Returns:
            True, or False if there already was a region boundary at that point.

        Raises:
            NoSuchSpace: The space does not exist, or was dropped during the split.
            NotApplied: The space is not sharded, or was created with `splittable=False`.
            OutcomeUnknown: The split has not finished after `timeout` seconds. It continues.
        """
        deadline, name = time.monotonic() + timeout, op.space_name(space)
        command = SplitRegion(name, op.encode_key(key), is_automatic=int(not keep))
        is_new = False
        while True:  # a split is abandoned if a peer fails before the region is sealed
            is_new |= await self._change_region(Request(command), deadline)
            spaces = (await self._call(op.regions(name))).spaces
            if not spaces:
                raise NoSuchSpace(
                    "the space was dropped during the split", code=ErrorCode.SPACE_NOT_FOUND
                )
            start = spaces[0].sharding.shard_key(command.key)
            regions = await self.regions(name)
            if any(each.start == start and each.is_serving and each.leader for each in regions):
                return is_new
            await self._pause(deadline, "the split")

    async def merge_regions(
        self, first: int, second: int, *, timeout: float = REGION_TIMEOUT_S
    ) -> int:
        """Merge two neighboring regions, and return the new region's ID once it serves requests.

        If they are on different nodes, the smaller one is moved first. A result that exceeds the
        size or load limit is split again.

        Raises:
            InvalidRequest: The regions are not neighbors in one space.
            NotApplied: A region no longer exists, or a split at their boundary cancelled the merge.
            OutcomeUnknown: The merge has not finished after `timeout` seconds, for example because
                one of the regions' nodes is down. It continues.
        """
        deadline = time.monotonic() + timeout
        _, records = await self._catalog("")
        space = next((each.space for each in records if each.id == first), b"")
        key: bytes = await self._change_region(Request(MergeRegions(first, second)), deadline)
        while True:
            _, records = await self._catalog(space)
            newer = (each for each in records if each.id > max(first, second))
            merged = next((e for e in newer if e.start < key and (not e.end or key < e.end)), None)
            if merged:
                info = await self._region(merged.id)
                if merged.children or (info and info.is_serving and info.leader):
                    return merged.id
            elif all(
                each.boundary is not Boundary.UNWANTED for each in records if each.start == key
            ):
                raise NotApplied("the merge was cancelled by a split, or its space was dropped")
            await self._pause(deadline, "the merge")

    async def move_region(
        self, region: int, source: Node, target: Node, *, timeout: float = REGION_TIMEOUT_S
    ) -> bool:
        """Move a region's replica from one node to another, and wait until it has moved.

        Automatic balancing then leaves the region alone for ten minutes.

        Returns:
            True if the replica was moved, or False if it was already on `target` instead of
            `source`.

        Raises:
            NotApplied: The region does not exist, `source` has no replica of it, or `target`
                already has one too. Also raised if a node failed during the move, so that the
                replica stayed on `source` or moved to a node other than `target`.
            OutcomeUnknown: The move has not finished after `timeout` seconds, and continues in the
                background. Also raised if the region was deleted during the move.
        """
        deadline = time.monotonic() + timeout
        command = MovePeer(region, 0, await self._node_id(source), await self._node_id(target))
        is_new: bool = await self._change_region(Request(command), deadline)
        while True:
            page = await self._call(op.regions(after=region - 1))
            record = next((each for each in page.regions if each.id == region), None)
            if record is None:
                raise OutcomeUnknown(f"region {region} no longer exists; see `kvorum region list`")
            nodes = {peer.node for peer in record.peers}
            # As long as any peer is leaving, even a cancelled move may still finish.
            if command.source not in nodes or not any(peer.is_leaving for peer in record.peers):
                break
            await self._pause(deadline, "the move")
        if command.source in nodes:
            raise NotApplied(
                f"the move to node {target} was cancelled because a node failed or is being"
                f" removed; region {region} stays on node {source}"
            )
        if command.target not in nodes:
            raise NotApplied(
                f"node {target} failed or is being removed, so the replica of region {region} moved"
                " to another node; see `kvorum region list`"
            )
        return is_new

    async def transfer_region(
        self, region: int, node: Node, *, timeout: float = REGION_TIMEOUT_S
    ) -> None:
        """Make a node the leader of a region, and wait until it is.

        Automatic balancing then leaves the region alone for ten minutes.

        Raises:
            NotApplied: The region does not exist, or has no peer on the node.
            OutcomeUnknown: The node is not the leader after `timeout` seconds, or is down. Also
                raised if the region was replaced or deleted during the transfer.
        """
        deadline = time.monotonic() + timeout
        command = SetRegionLeader(region, 0, await self._node_id(node))
        await self._change_region(Request(command), deadline)
        while (info := await self._region(region)) and info.leader != command.node:
            if info.preferred_leader != command.node:
                raise OutcomeUnknown(
                    f"the cluster has chosen another leader for region {region} instead of node"
                    f" {node}; check that the node is running, and retry"
                )
            await self._pause(deadline, "the transfer")
        if info is None:
            raise OutcomeUnknown(f"region {region} was split or deleted; see `kvorum region list`")

    async def recover_region(
        self, region: int, node: Node, *, empty: bool = False, timeout: float = REGION_TIMEOUT_S
    ) -> int:
        """Replace a region that has permanently lost its quorum, and return the new region's ID.

        The new region is built from the replica on `node`. Writes that this replica has not
        received are lost, even if they were acknowledged. First make sure that the other replicas
        can never return, by removing or wiping their nodes. Also stop the nodes that you remove: if
        they are only cut off by a network partition, they can accept writes that the new region
        never gets.

        Args:
            region: The ID of the region. If `node` has only its parent, for example because it was
                down during the split, pass the parent's ID. All regions that resulted from the
                split are then discarded.
            node: The node whose replica provides the keys.
            empty: Create the new region on `node` without any keys. Use this if no replica is left.
            timeout: How long to wait until the new region serves requests, in seconds.

        Raises:
            NotApplied: The region has a quorum, `node` has no data for it, or a region that would
                be discarded (with `empty`, this one) still has a running replica with data. Also
                raised if another replica's node is down, but has not been removed.
        """
        deadline = time.monotonic() + timeout
        command = RecoverRegion(region, await self._node_id(node), int(empty))
        reports = (await self._peer_reports({command.node})).values()
        if not (empty or any(each.region == region and each.applied_index for each in reports)):
            raise NotApplied(
                f"node {node} has no running replica of region {region}, or its replica has no data"
                " yet: choose another node from `kvorum region list`"
            )
        regions = await self.regions(include_sealed=True)
        # After a timeout, a retry must wait for the same copy of the keys, and not restart it.
        successor = 0 if empty else pending_successor(regions, region, command.node)
        if not successor:
            if refusal := recovery_refusal(regions, region, is_empty=empty):
                raise NotApplied(f"region {region} {refusal}; see `kvorum region list`")
            discarded = [each for each in regions if each.id == region]
            if silent := await self._silent_members(discarded + descendants(regions, region)):
                raise NotApplied(
                    f"node {silent[0]} may still have writes to the keys of region {region}: start"
                    " it, or remove it from the cluster if it is permanently lost"
                )
            successor = await self._change_region(Request(command), deadline)
        while (info := await self._region(successor)) and not (info.is_serving and info.leader):
            await self._pause(deadline, "the recovery")
        return successor

    async def _catalog(
        self,
        space: Text,
        consistency: op.Consistency = "linearizable",
        timeout: float | None = None,
    ) -> tuple[dict[bytes, ShardedSpace], list[RegionRecord]]:
        spaces: dict[bytes, ShardedSpace] = {}
        records: list[RegionRecord] = []
        has_more = True
        while has_more:
            after = records[-1].id if records else 0
            page = await self._call(
                op.regions(space, after, consistency=consistency, timeout=timeout)
            )
            spaces |= {each.name: each for each in page.spaces}
            records += page.regions
            has_more = page.has_more
        return spaces, records

    async def _silent_members(self, regions: list[RegionInfo]) -> list[int]:
        """Return the IDs of the regions' nodes that neither respond nor have been removed."""
        nodes = {peer.node for each in regions for peer in each.peers if peer.state == "down"}
        members = await self.members()
        statuses = await self.statuses([each.client for each in members if each.client])
        silent = {each.node for each in members if not statuses.get(each.client)}
        return sorted((nodes & silent) - draining_nodes(filter(None, statuses.values())))

    async def _change_region(self, request: Request[T], deadline: float) -> T:
        while True:
            try:
                return await self._call(request)
            except RegionBusy:
                if time.monotonic() >= deadline:
                    raise
            await asyncio.sleep(POLL_S)

    async def _pause(self, deadline: float, change: str) -> None:
        if time.monotonic() >= deadline:
            raise OutcomeUnknown(f"{change} is still in progress; see `kvorum region list --all`")
        await asyncio.sleep(POLL_S)

    async def _region(self, region: int) -> RegionInfo | None:
        """Fetch a region's status, or return None if it was dropped or replaced, as by a split."""
        page = await self._call(op.regions(after=region - 1))
        record = page.regions[0] if page.regions else None
        if record is None or record.id != region:
            return None
        (space,) = (each for each in page.spaces if each.name == record.space)
        reports = await self._peer_reports({peer.node for peer in record.peers})
        info = describe_region(record, space, reports)
        return None if info.state == "sealed" else info

    async def _peer_reports(self, nodes: set[int]) -> dict[int, PeerReport]:
        """Fetch the status of every region replica (peer) hosted on `nodes`, keyed by peer ID."""
        members = await self._known_members() if nodes else []
        calls = [
            self._transport.start(
                NodeRequest[PeerList](each.client, PeersRequest, STATUS_TIMEOUT_S)
            )
            for each in members
            if each.node in nodes and each.client
        ]
        reports: dict[int, PeerReport] = {}
        for call in calls:
            with suppress(NotApplied):
                reports |= {
                    each.peer: each for each in _peer_reports(await self._transport.wait(call))
                }
        return reports

    async def _known_members(self) -> list[ListedMember]:
        """Fetch the member list from the node that served this client's last request."""
        while True:
            assert self._transport.router is not None
            try:
                return await self.members(
                    self._transport.router.session().endpoint, timeout=STATUS_TIMEOUT_S
                )
            except NotApplied:
                await self._call(op.spaces(consistency="stale"))  # finds a node that is up

    async def _node_id(self, node: Node) -> int:
        for member in await self.members():
            if node in (member.node, member.name, member.client):
                return member.node
        raise LookupError(f"the cluster has no node {node!r}; see `kvorum member list`")

    # Maintenance

    async def compact(self, revision: int, *, timeout: float | None = None) -> None:
        """Discard key versions from before a revision. The revision itself stays readable.

        Unsharded spaces share one revision counter, so they are all compacted together. If this
        clerk uses a sharded space, only that space is compacted. It must have been created with
        `splittable=False`, because each region counts its own revisions.

        Raises:
            InvalidRequest: This clerk uses a sharded space that can split into several regions.
            Compacted: The history is already compacted that far.
            FutureRevision: The store has not reached the revision.
        """
        try:
            await self._call(op.bind(op.compact(revision, timeout=timeout), self._space, op.BYTES))
        except CrossShard:
            raise InvalidRequest(
                "a sharded space can be compacted only if it has splittable=False, because each"
                " region has its own revisions; limit its history with the space's `history` option"
                " or storage.history_ms"
            ) from None

    async def raise_revision(self, revision: int, *, timeout: float | None = None) -> bool:
        """Advance the store's revision to `revision`, and discard all older key versions.

        Use this after restoring data, so that revisions which clients have already seen are not
        reused. It affects all unsharded keyspaces, because they share one revision counter. The
        revisions of a sharded keyspace cannot be raised.

        Returns False, and changes nothing, if the store has already reached that revision.

        Raises:
            ValueError: This clerk uses a named space. Use `clerk.space("").admin` instead.
            FutureRevision: `revision` is greater than 2**62.
        """
        request = op.raise_revision(revision, timeout=timeout)
        return await self._call(op.bind(request, self._space, op.BYTES))

    async def alarms(self, *, timeout: float | None = None) -> list[Alarm]:
        """List the active alarms."""
        return await self._call(op.alarms(timeout=timeout))

    async def set_alarm(
        self, kind: int, member: int = 0, *, active: bool, timeout: float | None = None
    ) -> bool:
        """Raise or disarm an alarm. Return False if it was already in that state.

        While a NOSPACE alarm is active, writes that add data raise `QuotaExceeded`.

        Args:
            kind: `NOSPACE` or `CORRUPT`, from `kvorum.client`.
            member: The ID of the node that the alarm is about.
            active: True raises the alarm, and False disarms it.
            timeout: How long to wait, in seconds.

        Raises:
            TooLarge: 1,024 other alarms are already active.
        """
        return await self._call(op.set_alarm(kind, member, active=active, timeout=timeout))

    # Authentication. Users and roles are keys in a reserved space.

    async def enable_auth(self) -> None:
        """Enable authentication. Clients must then log in, and their roles limit their access.

        Raises:
            OutcomeUnknown: A sharded space exists, and a node has not confirmed the change. Until
                that node catches up, it may serve its regions without a login.
        """
        await self._call(op.create_space(USERS))
        await self._change_users(op.put(AUTH_ENABLED, b""), needs_all_nodes=True)

    async def disable_auth(self) -> None:
        """Give every client full access. Users and roles are kept."""
        with suppress(NoSuchSpace):
            await self._change_users(op.delete(AUTH_ENABLED))

    async def is_auth_enabled(self) -> bool:
        """Return whether clients have to log in."""
        with suppress(NoSuchSpace):
            return await self._call_users(op.contains(AUTH_ENABLED))
        return False

    async def users(self) -> list[UserInfo]:
        """List all users, sorted by name."""
        users = []
        for name, value in await self._list(USER_PREFIX):
            _, digests, roles, _ = decode_user(value)
            names = [role.decode() for role in roles]
            users.append(UserInfo(name, names, list(map(fingerprint_of, digests))))
        return users

    async def add_user(
        self, name: str, password: str = "", *, roles: Iterable[str] = (), etcd_hash: bytes = b""
    ) -> bytes:
        """Add a user, and return the secret that the user can log in with.

        If `password` is given, the secret is its salted hash, and the user can log in with either.
        Otherwise the secret is a random login key, which is the user's only way to log in.
        `etcd_hash` is as in `set_password`.

        Raises:
            ValueError: The user already exists.
            LookupError: One of the roles does not exist.
        """
        roles = tuple(roles)
        await self._check_roles(roles)
        salt = new_salt()
        secret = password_secret(password, salt) if password else new_secret()
        user = User(salt, (digest_of(secret),), tuple(role.encode() for role in roles), etcd_hash)
        if not await self._create(_key(USER_PREFIX, name), encode_user(user)):
            raise ValueError(f"user {name} already exists")
        return secret

    async def delete_user(self, name: str) -> None:
        """Delete a user. The user's open connections lose access at once.

        Raises:
            LookupError: The user does not exist.
        """
        await self._update_user(name, lambda _: None)

    async def set_password(self, name: str, password: str, *, etcd_hash: bytes = b"") -> None:
        """Set a user's password, and revoke the user's old password and login key files.

        `etcd_hash` is the password's bcrypt hash, with which it also works in an etcd snapshot.

        Raises:
            LookupError: The user does not exist.
        """

        def update(user: User) -> User:
            return user.with_digests((digest_of(password_secret(password, user.salt)),), etcd_hash)

        await self._update_user(name, update)

    async def add_key(self, name: str) -> bytes:
        """Create another random login key for a user, and return it. Earlier keys stay valid.

        Raises:
            ValueError: The user already has four login keys, counting the password.
            LookupError: The user does not exist.
        """
        secret = new_secret()

        def update(user: User) -> User:
            if len(user.digests) >= SECRETS_MAX:
                raise ValueError(f"user {name} already has {SECRETS_MAX} keys; revoke one first")
            return user._replace(digests=(*user.digests, digest_of(secret)))

        await self._update_user(name, update)
        return secret

    async def revoke_key(self, name: str, fingerprint: str) -> None:
        """Revoke one of a user's login keys. Connections that used it lose access at once.

        `users` lists the fingerprints of each user's keys.

        Raises:
            LookupError: The user does not exist, or has no key with this fingerprint.
        """

        def update(user: User) -> User:
            kept = tuple(each for each in user.digests if fingerprint_of(each) != fingerprint)
            if kept == user.digests:
                raise LookupError(f"user {name} has no key {fingerprint}")
            return user.with_digests(kept)

        await self._update_user(name, update)

    async def grant_role(self, name: str, role: str) -> None:
        """Grant a role to a user.

        Raises:
            LookupError: The user or the role does not exist.
        """
        await self._check_roles([role])

        def update(user: User) -> User:
            return user._replace(roles=tuple(sorted({*user.roles, role.encode()})))

        await self._update_user(name, update)

    async def revoke_role(self, name: str, role: str) -> None:
        """Revoke a role from a user, if the user has it.

        Raises:
            LookupError: The user does not exist.
        """

        def update(user: User) -> User:
            return user._replace(roles=tuple(each for each in user.roles if each != role.encode()))

        await self._update_user(name, update)

    async def roles(self) -> dict[str, Permissions]:
        """Return a dict from each role's name to that role's permissions."""
        return {name: decode_role(value) for name, value in await self._list(ROLE_PREFIX)}

    async def add_role(self, role: str) -> None:
        """Add a role without any permissions.

        Raises:
            ValueError: The role already exists.
        """
        if not await self._create(_key(ROLE_PREFIX, role), encode_role(())):
            raise ValueError(f"role {role} already exists")

    async def delete_role(self, role: str) -> None:
        """Delete a role, and revoke it from all users.

        Raises:
            LookupError: The role does not exist.
        """
        existed = False
        with suppress(NoSuchSpace):
            existed = await self._change_users(op.delete(_key(ROLE_PREFIX, role)))
        if not existed:
            raise LookupError(f"role {role} does not exist")
        for user in await self.users():
            if role in user.roles:
                await self.revoke_role(user.name, role)

    async def grant_permission(
        self,
        role: str,
        access: Access,
        prefix: Text | None = None,
        *,
        start: Text = b"",
        end: Text = b"",
        space: Text | None = None,
    ) -> None:
        """Allow a role to access a range of keys, creating the role if necessary.

        Args:
            role: The role's name.
            access: "read", "write" or "admin". "admin" allows everything and takes no range.
            prefix: The keys with this prefix. The default is all keys.
            start: The start of an explicit range, inclusive.
            end: The end of that range, exclusive.
            space: The named keyspace; "" is the default one, and None means all keyspaces.

        Raises:
            ValueError: `access` is invalid, "admin" was given a range or a space, or both a prefix
                and `start` or `end` were given.
        """
        if access == "admin" and (prefix or start or end or space is not None):
            raise ValueError(
                "admin access cannot be limited to a key range or keyspace; grant read and write"
                " access instead"
            )
        added = make_permission(access, prefix, start, end, space)
        await self.update_role(role, lambda old: old if added in old else (*old, added))

    async def revoke_permission(
        self,
        role: str,
        access: Access,
        prefix: Text | None = None,
        *,
        start: Text = b"",
        end: Text = b"",
        space: Text | None = None,
    ) -> None:
        """Revoke a permission that `grant_permission` granted with the same arguments.

        Raises:
            LookupError: The role does not exist, or has no such permission.
            ValueError: `access` is invalid, or both a prefix and `start` or `end` were given.
        """
        removed = make_permission(access, prefix, start, end, space)

        def update(permissions: Permissions) -> Permissions:
            if removed not in permissions:
                raise LookupError(f"role {role} has no such permission")
            return tuple(each for each in permissions if each != removed)

        with suppress(NoSuchSpace):
            return await self._update_role(role, update)
        raise LookupError(f"role {role} does not exist")

    async def update_role(self, role: str, update: Callable[[Permissions], Permissions]) -> None:
        """Atomically replace a role's permissions with `update(permissions)`.

        The role is created if necessary. After a conflict, `update` is called again.
        """
        await self._call(op.create_space(USERS))
        await self._update_role(role, update)

    def _call(self, request: Request[T]) -> Awaitable[T]:
        return self._transport.call(request)

    def _call_users(self, request: Request[T]) -> Awaitable[T]:
        return self._transport.call(op.bind(request, USERS, op.BYTES))

    async def _change_users(self, request: Request[T], *, needs_all_nodes: bool = False) -> T:
        """Execute a request that changes users, roles or the authentication setting.

        If a sharded keyspace exists, every node checks permissions itself, so this waits for all
        nodes to apply the change. If a node does not confirm it, this logs a warning or, with
        `needs_all_nodes`, raises `OutcomeUnknown`.
        """
        # The change may revoke this client's own access, so only status requests can follow it.
        has_regions = (await self._call(op.regions(after=INTEGER_MAX))).spaces
        members = await self._known_members() if has_regions else []
        result = await self._call_users(request)
        members = [member for member in members if member.kind != "removed"]
        if members and (late := await self._late_nodes(members, needs_all=needs_all_nodes)):
            nodes = ", ".join(
                f"node {each.node} at {each.client or 'an unknown address'}" for each in late
            )
            if needs_all_nodes:
                raise OutcomeUnknown(
                    f"authentication is enabled, but {nodes} did not confirm it and may serve"
                    " sharded spaces without a login; reconnect or stop those nodes, and retry"
                )
            logger.warning(
                "%s did not confirm the change to users and roles, and may use the old ones for"
                " sharded spaces for up to 10 s",
                nodes,
            )
        return result

    async def _late_nodes(
        self, members: list[ListedMember], *, needs_all: bool
    ) -> list[ListedMember]:
        """Wait for the members to catch up with the leader. Return those that are still behind.

        Unless `needs_all` is set, this does not wait for members that have never responded.
        """
        deadline, late = time.monotonic() + CONFIRM_TIMEOUT_S, members
        awaited = {member.node for member in members if needs_all}
        term = index = 0
        while True:
            statuses = await self.statuses(each.client for each in members if each.client)
            responses = {status.node: status for status in statuses.values() if status}
            leader = _current_leader(members, responses)
            if leader and leader.term != term:
                # A new leader's commit index may lag, but its log has every committed entry.
                term, index = leader.term, leader.last_index
            applied = {node for node, each in responses.items() if 0 < index <= each.applied_index}
            late = [member for member in late if member.node not in applied]
            awaited |= responses.keys()
            is_waiting = any(member.node in awaited for member in late)
            if not is_waiting or time.monotonic() >= deadline:
                return late
            await asyncio.sleep(POLL_S)

    async def _request(
        self, node: Node, build: Callable[[int], ClientRequest], timeout: float | None
    ) -> Any:  # noqa: ANN401 - the response to that request
        endpoint = await self._resolve(node, timeout)
        return await self._transport.call(NodeRequest[Any](endpoint, build, timeout))

    async def _resolve(self, node: Node, timeout: float | None) -> str:
        if isinstance(node, str) and ":" in node:
            return node
        statuses = await self.statuses(timeout=timeout or STATUS_TIMEOUT_S)
        for endpoint, status in statuses.items():
            if status and node in (status.name, status.node):
                return endpoint
        raise LookupError(f"node {node!r} is unknown or unreachable; tried {', '.join(statuses)}")

    async def _list(self, prefix: bytes) -> list[tuple[str, bytes]]:
        paginator = op.Paginator(prefix)
        items: list[op.Item] = []
        with suppress(NoSuchSpace):
            while (request := paginator.next()) is not None:
                items += paginator.take(await self._call_users(request))
        return [(one.key.removeprefix(prefix).decode(errors="replace"), one.value) for one in items]

    async def _create(self, key: bytes, value: bytes) -> bool:
        await self._call(op.create_space(USERS))
        return await self._change_users(op.create(key, value))

    async def _check_roles(self, roles: Iterable[str]) -> None:
        for role in roles:
            if role not in await self.roles():
                raise LookupError(f"unknown role {role}: create it with `kvorum role add {role}`")

    async def _update_user(self, name: str, update: Callable[[User], User | None]) -> None:
        missing = LookupError(f"user {name} does not exist")

        def replace(value: bytes | None) -> bytes | None:
            if value is None:
                raise missing
            user = update(decode_user(value))
            return user and encode_user(user)

        try:
            await self._update(_key(USER_PREFIX, name), replace)
        except NoSuchSpace:
            raise missing from None

    async def _update_role(self, role: str, update: Callable[[Permissions], Permissions]) -> None:
        def replace(value: bytes | None) -> bytes:
            return encode_role(update(() if value is None else decode_role(value)))

        await self._update(_key(ROLE_PREFIX, role), replace)

    async def _update(self, key: bytes, replace: Callable[[bytes | None], bytes | None]) -> None:
        """Read, modify and write a key, retrying if another client changed it in between."""
        while True:
            item = await self._call_users(op.lookup(key))
            value = replace(item.value if item else None)
            write = op.delete(key) if value is None else op.put(key, value)
            unchanged = op.mod_revision(key) == (item.mod_revision if item else 0)
            result = await self._change_users(op.txn([unchanged], [write]))
            if result.succeeded:
                return


def _current_leader(members: list[ListedMember], statuses: dict[int, Status]) -> Status | None:
    """Return the leader's status, or None if there is no leader that is certainly current.

    If fewer than half of the voters responded, the others could have elected a newer leader.
    """
    voters = {member.node for member in members if member.kind == "voter"}
    if 2 * len(voters & statuses.keys()) < len(voters):
        return None
    term = max((status.term for status in statuses.values()), default=0)
    leaders = (each for each in statuses.values() if each.role == "leader" and each.term == term)
    return next(leaders, None)


def _peer_reports(response: PeerList) -> list[PeerReport]:
    rows: Any = response.rows
    return [PeerReport(*row[:REPORT_NUMBERS]) for row in rows]


def _key(prefix: bytes, name: str) -> bytes:
    if not name:
        raise ValueError("the name of a user or role must not be empty")
    return prefix + name.encode()
