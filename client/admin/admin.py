"""Cluster administration: node status, membership, maintenance, users and roles."""

from collections.abc import Iterable

from ...actors.clerk.aio import AsyncTransport
from ...kv.clerk.op import Consistency, Text
from ...kv.clerk.op.admin import (
    compact,
    list_alarms,
    remove_member,
    set_alarm,
    set_member,
    transfer_leadership,
)
from ...kv.clerk.op.requests import bind
from ...kv.clerk.op.values import BYTES, Duration
from ...messages.client import Counters, CountersRequest, ListedMember, Status, StatusRequest
from ...messages.meta import Alarm
from ..base import Linked
from ..errors import CrossShard, InvalidRequest
from ..link import perform
from . import auth, nodes, region_admin
from .auth import Access, Permissions, UserInfo
from .nodes import STATUS_TIMEOUT_S, Node
from .region_admin import REGION_TIMEOUT_S
from .region_info import RegionInfo
from .status import leadership


class AsyncAdmin(Linked[AsyncTransport]):
    """The administrative API, available as `clerk.admin`.

    Monitoring calls, such as `status`, go to one specific node and work without a leader. They
    raise `Unavailable` if the node does not respond. They need no login. Only `status` works
    while the node is bootstrapping.

    Identify a node by its client address (`host:port`), name or ID. Looking up a name or ID costs
    an extra round of status requests. Timeouts are in seconds. With `timeout=None`, a call that
    changes a region waits until the change is complete, or has made no progress for ten minutes.

    Once the cluster has accepted a change, a later request of the same call that fails or is
    refused raises `OutcomeUnknown`, because the change continues.

    When authentication is enabled, all changes require the `admin` permission. A client that can
    read the cluster.key file is always an administrator, so the operator cannot be locked out.
    An empty user or role name raises `ValueError`.

    Each node checks requests for sharded spaces against its own copy of the users and roles. If a
    sharded space exists, a change therefore waits until every reachable node has applied it, and
    logs a warning that names the nodes that have not.
    """

    def __repr__(self) -> str:
        return f"<AsyncAdmin {','.join(self._transport.target.endpoints)}>"

    # Monitoring

    async def status(self, node: Node, *, timeout: Duration = STATUS_TIMEOUT_S) -> Status:
        """Return a node's role, term and log indexes.

        Raises:
            LookupError: No node with this name or ID responded.
        """
        status: Status = await perform(self, nodes.ask(node, StatusRequest, timeout))
        return status

    async def statuses(
        self, endpoints: Iterable[str] | None = None, *, timeout: Duration = STATUS_TIMEOUT_S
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
        return await perform(self, nodes.read_statuses(endpoints, timeout=timeout))

    async def leader(self, *, timeout: Duration = STATUS_TIMEOUT_S) -> str | None:
        """Return the leader's name, or None if no known node claims to lead the latest term."""
        statuses = await self.statuses(timeout=timeout)
        return leadership(filter(None, statuses.values())).leader

    async def counters(self, node: Node, *, timeout: Duration = STATUS_TIMEOUT_S) -> dict[str, int]:
        """Return a dict from metric name to value, with all of a node's counters and gauges.

        Raises:
            LookupError: No node with this name or ID responded.
        """
        response: Counters = await perform(self, nodes.ask(node, CountersRequest, timeout))
        return dict(response.counters)

    # Membership

    async def members(
        self, node: Node | None = None, *, timeout: Duration | None = None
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
        return await perform(self, nodes.list_members(node, timeout=timeout))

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
        timeout: Duration | None = None,
    ) -> None:
        """Add a node to the cluster's desired membership, or update its addresses or role.

        The leader applies the change in the background. If a voter gets a new peer address, the
        quorum checks of other membership changes assume for 30 seconds that it is down.

        Args:
            node: The node's ID.
            name: The node's name.
            client: Its address for clients, as host:port.
            peer: Its address for other nodes. If it is empty, an added node gets only the new
                name and client address, and a removed node stays removed.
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
        request = set_member(
            node, name, client, peer, learner=learner, new=new, force=force, timeout=timeout
        )
        await self._transport.call(request)

    async def remove_member(
        self, node: int, *, force: bool = False, timeout: Duration | None = None
    ) -> None:
        """Remove the node with this ID from the cluster's desired membership.

        The leader applies the change in the background. `force` skips the quorum check.

        Raises:
            MembershipRejected: The healthy voters that remain would not be a quorum, or the node is
                the last voter.
            TooLarge: The ID is not between 1 and 65,535, or too many nodes have been removed.
        """
        await self._transport.call(remove_member(node, force=force, timeout=timeout))

    async def transfer_leadership(self, node: int = 0, *, timeout: Duration | None = None) -> None:
        """Ask the leader to transfer leadership to the node with this ID.

        With the default ID of 0, the most up-to-date voter is chosen. The call returns once the
        request is committed, before the transfer completes.
        """
        await self._transport.call(transfer_leadership(node, timeout=timeout))

    # Regions of sharded spaces

    async def regions(
        self,
        space: Text = b"",
        *,
        include_sealed: bool = False,
        consistency: Consistency = "linearizable",
        timeout: Duration | None = None,
    ) -> list[RegionInfo]:
        """List the regions of one sharded space, or of all spaces, ordered by space and key.

        Args:
            space: The name of the space. By default, all spaces that the user may access.
            include_sealed: Also list the regions that are not serving: old regions that are kept
                for their history, and new regions whose split or merge has not finished.
            consistency: With "stale", any node can list the regions, even without a quorum.
            timeout: How long to wait for each page of the list, in seconds.
        """
        procedure = region_admin.list_all(
            space, include_sealed=include_sealed, consistency=consistency, timeout=timeout
        )
        return await perform(self, procedure)

    async def split_region(
        self,
        space: Text,
        key: Text,
        *,
        keep: bool = True,
        timeout: Duration | None = REGION_TIMEOUT_S,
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
        return await perform(self, region_admin.split(space, key, keep=keep, timeout=timeout))

    async def merge_regions(
        self, first: int, second: int, *, timeout: Duration | None = REGION_TIMEOUT_S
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
        return await perform(self, region_admin.merge(first, second, timeout=timeout))

    async def move_region(
        self,
        region: int,
        source: Node,
        target: Node,
        *,
        timeout: Duration | None = REGION_TIMEOUT_S,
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
        return await perform(self, region_admin.move(region, source, target, timeout=timeout))

    async def transfer_region(
        self, region: int, node: Node, *, timeout: Duration | None = REGION_TIMEOUT_S
    ) -> None:
        """Make a node the leader of a region, and wait until it is.

        Automatic balancing then leaves the region alone for ten minutes.

        Raises:
            NotApplied: The region does not exist, or has no replica on the node.
            OutcomeUnknown: The node is not the leader after `timeout` seconds, or is down. Also
                raised if the region was replaced or deleted during the transfer.
        """
        await perform(self, region_admin.transfer(region, node, timeout=timeout))

    async def recover_region(
        self,
        region: int,
        node: Node,
        *,
        empty: bool = False,
        timeout: Duration | None = REGION_TIMEOUT_S,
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
                raised if an ancestor holds the only copy of its keys, or if `node` or another
                replica's node is down, but has not been removed.
        """
        return await perform(self, region_admin.recover(region, node, empty=empty, timeout=timeout))

    # Maintenance

    async def compact(self, revision: int, *, timeout: Duration | None = None) -> None:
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
            await self._transport.call(bind(compact(revision, timeout=timeout), self._space, BYTES))
        except CrossShard:
            raise InvalidRequest(
                "a sharded space can be compacted only if it has splittable=False, because each"
                " region has its own revisions; limit its history with the space's `history` option"
                " or storage.history_ms"
            ) from None

    async def alarms(self, *, timeout: Duration | None = None) -> list[Alarm]:
        """List the active alarms."""
        return await self._transport.call(list_alarms(timeout=timeout))

    async def set_alarm(
        self, kind: int, member: int = 0, *, active: bool, timeout: Duration | None = None
    ) -> bool:
        """Raise or disarm an alarm. Return False if it was already in that state.

        While a NOSPACE alarm is active, writes that add data raise `QuotaExceeded`.

        Args:
            kind: 1 for NOSPACE or 2 for CORRUPT, as in etcd.
            member: The ID of the node that the alarm is about.
            active: True raises the alarm, and False disarms it.
            timeout: How long to wait, in seconds.

        Raises:
            TooLarge: 1,024 other alarms are already active.
        """
        return await self._transport.call(set_alarm(kind, member, active=active, timeout=timeout))

    # Authentication

    async def enable_auth(self) -> None:
        """Enable authentication. Clients must then log in, and their roles limit their access.

        Raises:
            OutcomeUnknown: A node has not confirmed the change within ten seconds. Authentication
                is enabled, but until that node catches up, it may serve clients without a login.
        """
        await perform(self, auth.enable())

    async def disable_auth(self) -> None:
        """Give every client full access. Users and roles are kept."""
        await perform(self, auth.disable())

    async def is_auth_enabled(self) -> bool:
        """Return whether clients have to log in."""
        return await perform(self, auth.is_enabled())

    async def users(self) -> list[UserInfo]:
        """List all users, sorted by name."""
        return await perform(self, auth.list_users())

    async def add_user(self, name: str, password: str = "", *, roles: Iterable[str] = ()) -> bytes:
        """Add a user, and return the secret that the user can log in with.

        If `password` is given, the secret is its salted hash, and the user can log in with either.
        Otherwise the secret is a random login key, which is the user's only way to log in.

        Raises:
            ValueError: The user already exists.
            LookupError: One of the roles does not exist.
        """
        return await perform(self, auth.add_user(name, password, roles=roles))

    async def delete_user(self, name: str) -> None:
        """Delete a user. The user's open connections lose access at once.

        Raises:
            LookupError: The user does not exist.
        """
        await perform(self, auth.delete_user(name))

    async def set_password(self, name: str, password: str) -> None:
        """Set a user's password, and revoke the user's old password and login key files.

        Raises:
            LookupError: The user does not exist.
        """
        await perform(self, auth.set_password(name, password))

    async def add_key(self, name: str) -> bytes:
        """Create another random login key for a user, and return it. Earlier keys stay valid.

        Raises:
            ValueError: The user already has four login keys, counting the password.
            LookupError: The user does not exist.
        """
        return await perform(self, auth.add_key(name))

    async def revoke_key(self, name: str, fingerprint: str) -> None:
        """Revoke one of a user's login keys. Connections that used it lose access at once.

        `users` lists the fingerprints of each user's keys.

        Raises:
            LookupError: The user does not exist, or has no key with this fingerprint.
        """
        await perform(self, auth.revoke_key(name, fingerprint))

    async def grant_role(self, name: str, role: str) -> None:
        """Grant a role to a user.

        Raises:
            LookupError: The user or the role does not exist.
        """
        await perform(self, auth.grant_role(name, role))

    async def revoke_role(self, name: str, role: str) -> None:
        """Revoke a role from a user, if the user has it.

        Raises:
            LookupError: The user does not exist.
        """
        await perform(self, auth.revoke_role(name, role))

    async def roles(self) -> dict[str, Permissions]:
        """Return a dict from each role's name to that role's permissions."""
        return await perform(self, auth.list_roles())

    async def add_role(self, role: str) -> None:
        """Add a role without any permissions.

        Raises:
            ValueError: The role already exists.
        """
        await perform(self, auth.add_role(role))

    async def delete_role(self, role: str) -> None:
        """Delete a role, and revoke it from all users.

        Raises:
            LookupError: The role does not exist.
        """
        await perform(self, auth.delete_role(role))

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
        permission = auth.make_permission(access, prefix, start, end, space)
        await perform(self, auth.grant_permission(role, permission))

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
        permission = auth.make_permission(access, prefix, start, end, space)
        await perform(self, auth.revoke_permission(role, permission))
