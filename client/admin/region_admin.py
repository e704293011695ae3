"""Lists and changes regions. The methods of `Admin` document the arguments and errors."""

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress

from ...kv.clerk.op import Consistency, Request, Text
from ...kv.clerk.op.admin import list_regions
from ...kv.clerk.op.values import Duration, encode_key, space_name, to_seconds
from ...kv.commands.regions import (
    MergeRegions,
    MovePeer,
    RecoverRegion,
    SetRegionLeader,
    SplitRegion,
)
from ...messages.errors import ErrorCode
from ...messages.regions import Boundary, RegionRecord, ShardedSpace
from ...platforms.clocks import monotonic
from ..errors import NoSuchSpace, NotApplied, OutcomeUnknown, RegionBusy
from ..procedures import POLL_S, ClientProcedure, Sleep, after_acceptance, call
from .nodes import Node, list_members, node_id, peer_reports, read_statuses
from .progress import ProgressWait
from .recovery import pending_successor, recovery_obstacle, survivors
from .region_info import (
    RegionInfo,
    copy_milestones,
    describe_region,
    describe_regions,
    holds_key,
    is_current,
)
from .status import draining_nodes

REGION_TIMEOUT_S = 600.0
"""The default timeout for a change. Without a timeout, how long it may make no progress."""

PROGRESS_POLL_S = 1.0


class _Change:
    """Requests a change of the regions that `is_affected` selects, and paces the checks on it.

    `name`, such as "the split", is for errors.
    """

    def __init__(
        self, name: str, timeout: Duration | None, is_affected: Callable[[RegionInfo], bool]
    ) -> None:
        self._name = name
        self._is_affected = is_affected
        self._needs_progress = timeout is None
        self._wait = ProgressWait(None if timeout is None else to_seconds(timeout, "timeout"))
        self._polled_at = monotonic()

    def request[T](self, request: Request[T]) -> ClientProcedure[T]:
        """Send a request, and repeat it while the region is busy with another change."""
        while True:
            try:
                return (yield from call(request))
            except RegionBusy:
                if self._wait.is_over(REGION_TIMEOUT_S):
                    raise
            yield from self._sleep()

    def accepted(self) -> AbstractContextManager[None]:
        """Surround the requests that follow the first one."""
        return after_acceptance(self._name, "see `kvorum region list --all`")

    def pause(self) -> ClientProcedure[None]:
        """Sleep until the next check, or raise `OutcomeUnknown` if the wait is over."""
        if self._wait.is_over(REGION_TIMEOUT_S):
            raise OutcomeUnknown(
                f"{self._name} is still in progress; see `kvorum region list --all`"
            )
        yield from self._sleep()

    def _sleep(self) -> ClientProcedure[None]:
        yield Sleep(POLL_S)
        if self._needs_progress and monotonic() - self._polled_at >= PROGRESS_POLL_S:
            with suppress(NotApplied):  # it says nothing about the change
                regions = yield from list_all(consistency="stale")
                self._wait.record(copy_milestones(filter(self._is_affected, regions)))
            self._polled_at = monotonic()


def list_all(
    space: Text = b"",
    *,
    include_sealed: bool = False,
    consistency: Consistency = "linearizable",
    timeout: Duration | None = None,
) -> ClientProcedure[list[RegionInfo]]:
    spaces, records = yield from read_catalog(space, consistency, timeout)
    reports = yield from peer_reports({peer.node for each in records for peer in each.peers})
    regions = describe_regions(spaces, records, reports)
    return [each for each in regions if include_sealed or is_current(each)]


def split(
    space: Text, key: Text, *, keep: bool = True, timeout: Duration | None
) -> ClientProcedure[bool]:
    name = space_name(space)
    command = SplitRegion(name, encode_key(key), is_automatic=int(not keep))
    change = _Change("the split", timeout, lambda each: holds_key(each, name, command.key))
    is_new: bool = yield from change.request(Request(command))
    with change.accepted():
        while not (yield from _is_split(name, command.key)):
            yield from change.pause()
            # A split is abandoned if a replica fails before the region is sealed.
            is_new |= yield from change.request(Request(command))
    return is_new


def _is_split(space: bytes, key: bytes) -> ClientProcedure[bool]:
    spaces = (yield from call(list_regions(space))).spaces
    if not spaces:
        raise NoSuchSpace("the space was dropped during the split", code=ErrorCode.SPACE_NOT_FOUND)
    start = spaces[0].sharding.shard_key(key)
    regions = yield from list_all(space)
    return any(each.start == start and each.is_serving and each.leader for each in regions)


def merge(first: int, second: int, *, timeout: Duration | None) -> ClientProcedure[int]:
    change = _Change("the merge", timeout, lambda each: each.id in (first, second))
    _, records = yield from read_catalog("")
    space = next((each.space for each in records if each.id == first), b"")
    key: bytes = yield from change.request(Request(MergeRegions(first, second)))
    while True:
        with change.accepted():
            _, records = yield from read_catalog(space)
        newer = (each for each in records if each.id > max(first, second))
        spanning = (each for each in newer if each.start < key and (not each.end or key < each.end))
        merged = next(spanning, None)
        if merged:
            with change.accepted():
                info = yield from _region(merged.id)
            if merged.children or (info and info.is_serving and info.leader):
                return merged.id
        elif all(each.boundary is not Boundary.UNWANTED for each in records if each.start == key):
            raise NotApplied("the merge was cancelled by a split, or its space was dropped")
        yield from change.pause()


def move(
    region: int, source: Node, target: Node, *, timeout: Duration | None
) -> ClientProcedure[bool]:
    change = _Change("the move", timeout, lambda each: each.id == region)
    source_id = yield from node_id(source)
    target_id = yield from node_id(target)
    command = MovePeer(region, 0, source_id, target_id)
    is_new: bool = yield from change.request(Request(command))
    while True:
        with change.accepted():
            page = yield from call(list_regions(after=region - 1))
        record = next((each for each in page.regions if each.id == region), None)
        if record is None:
            raise OutcomeUnknown(f"region {region} no longer exists; see `kvorum region list`")
        nodes = {peer.node for peer in record.peers}
        # As long as any replica is leaving, even a cancelled move may still finish.
        if command.source not in nodes or not any(peer.is_leaving for peer in record.peers):
            break
        yield from change.pause()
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


def transfer(region: int, node: Node, *, timeout: Duration | None) -> ClientProcedure[None]:
    change = _Change("the transfer", timeout, lambda each: each.id == region)
    leader_id = yield from node_id(node)
    command = SetRegionLeader(region, 0, leader_id)
    yield from change.request(Request(command))
    with change.accepted():
        info = yield from _region(region)
        while info and info.leader != command.node:
            if info.preferred_leader != command.node:
                raise OutcomeUnknown(
                    f"the cluster has chosen another leader for region {region} instead of node"
                    f" {node}; check that the node is running, and retry"
                )
            yield from change.pause()
            info = yield from _region(region)
    if info is None:
        raise OutcomeUnknown(f"region {region} was split or deleted; see `kvorum region list`")


def recover(
    region: int, node: Node, *, empty: bool = False, timeout: Duration | None
) -> ClientProcedure[int]:
    change = _Change("the recovery", timeout, lambda each: each.id == region)
    survivor_id = yield from node_id(node)
    command = RecoverRegion(region, survivor_id, int(empty))
    regions = yield from list_all(include_sealed=True)
    info = next((each for each in regions if each.id == region), None)
    successor = 0
    if info and not empty and command.node in survivors(info):
        # After a timeout, a retry must wait for the same copy of the keys, and not restart it.
        successor = pending_successor(regions, region, command.node)
    if info and not successor:  # the cluster itself rejects a region that does not exist
        members = yield from list_members()
        responses = yield from read_statuses([each.client for each in members if each.client])
        statuses = list(filter(None, responses.values()))
        running = {status.node for status in statuses}
        removed = draining_nodes(statuses)
        obstacle = recovery_obstacle(regions, info, command.node, running, removed, is_empty=empty)
        if obstacle:
            raise NotApplied(f"{obstacle}; see `kvorum region list`")
    successor = successor or (yield from change.request(Request(command)))
    with change.accepted():
        info = yield from _region(successor)
        while info and not (info.is_serving and info.leader):
            yield from change.pause()
            info = yield from _region(successor)
    return successor


def read_catalog(
    space: Text,
    consistency: Consistency = "linearizable",
    timeout: Duration | None = None,
) -> ClientProcedure[tuple[dict[bytes, ShardedSpace], list[RegionRecord]]]:
    spaces: dict[bytes, ShardedSpace] = {}
    records: list[RegionRecord] = []
    has_more = True
    while has_more:
        after = records[-1].id if records else 0
        page = yield from call(list_regions(space, after, consistency=consistency, timeout=timeout))
        spaces |= {each.name: each for each in page.spaces}
        records += page.regions
        has_more = page.has_more
    return spaces, records


def _region(region: int) -> ClientProcedure[RegionInfo | None]:
    """Fetch a region's status, or return None if it was dropped or replaced, as by a split."""
    page = yield from call(list_regions(after=region - 1))
    record = page.regions[0] if page.regions else None
    if record is None or record.id != region:
        return None
    (space,) = (each for each in page.spaces if each.name == record.space)
    reports = yield from peer_reports({peer.node for peer in record.peers})
    info = describe_region(record, space, reports)
    return None if info.state == "sealed" else info
