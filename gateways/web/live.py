"""Polls every node while the web page is open, and sends each viewer ten updates per second."""

import asyncio
import json
import time
from asyncio import Queue, Task
from base64 import b64decode, b64encode
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from ... import __version__
from ...client import AsyncClerk, NotApplied, PermissionDenied, RaftView, Target
from ...client.admin.monitor import ClusterMonitor, NodeStatus
from ...client.admin.nodes import (
    read_clients,
    read_peers,
    read_raft_view,
    read_samples,
    read_workloads,
)
from ...client.admin.region_admin import read_catalog
from ...client.link import perform
from ...client.procedures import ClientProcedure
from ...host.members_file import KnownMembers, Nodes
from ...messages.supervisor import Processes
from ...messages.workload import describe_unexplained, work_rows
from .model.cluster import ClusterModel
from .model.history import history
from .model.regions import Catalog, RegionMap
from .settings import PageSettings, SupervisorRequest

FRAME_INTERVAL_S = 0.1
MONITOR_INTERVAL_S = 0.025
SUPERVISOR_INTERVAL_S = 0.25
REGIONS_INTERVAL_S = 0.25
TIMEOUT_S = 1.0
RAFT_VIEW_TIMEOUT_S = 5.0

TOP_ROWS = 30

FRAMES_MAX = 50
"""The most updates queued for a slow browser. Beyond that, the browser has to reconnect."""


@dataclass(slots=True)
class _Viewer:
    """Tracks what one browser has already received, so that updates send only what is new."""

    map_number: int  # the region map is large, so it is sent only when it has changed
    last_event: int = 0


class _PolledView(NamedTuple):
    node: int
    view: RaftView
    requested_at: int
    received_at: int


class LiveCluster:
    """Polls the nodes for the web page. Polling stops when the last viewer disconnects.

    Args:
        settings: The gateway's settings.
        cluster_id: The cluster's ID, which is passed on to the page.
        target: How to connect to the nodes.
        region: The region whose Raft group to show. The default is the system region, whose
            updates also carry the map of all other regions.
    """

    def __init__(
        self, settings: PageSettings, cluster_id: str, target: Target, region: int = 0
    ) -> None:
        config, node, self._supervisor = settings
        self._region = region
        self._target = target
        self._known = KnownMembers(cluster_id)
        self._processes: Processes = {}
        self._cluster_info = {
            "name": config.cluster,
            "id": cluster_id,
            "controls": bool(self._supervisor),
            "version": __version__,
        }
        epoch_ms = (time.time_ns() - time.monotonic_ns()) / 1_000_000
        self._model = ClusterModel(config, node, epoch_ms, region)
        self._viewers: dict[Queue[bytes | None], _Viewer] = {}
        self._regions = RegionMap(self._model.names)
        self._map: dict[str, Any] | None = None  # None without sharded spaces; empty if expired
        self._map_number = 0
        self._tasks: list[Task[None]] = []
        self._requests: dict[tuple[object, int], Task[None]] = {}  # the last of each kind and node
        self._views: list[_PolledView] = []

    @property
    def has_viewers(self) -> bool:
        """Whether a browser is receiving updates."""
        return bool(self._viewers)

    async def frames(self) -> AsyncGenerator[bytes]:
        """Stream page updates to one viewer as server-sent events."""
        queue: Queue[bytes | None] = Queue(FRAMES_MAX)
        # Authentication may have been enabled, so a new viewer waits for a new map.
        self._viewers[queue] = _Viewer(self._map_number)
        self._regions.expire_catalog()
        self._map = self._map and {}
        if not self._tasks:
            self._start()
        try:
            while (frame := await queue.get()) is not None:
                yield frame
        finally:
            self._viewers.pop(queue, None)
            if not self._viewers:
                self._stop()

    def replay(self, event_id: int | None) -> dict[str, Any] | None:
        """Return the steps of an election or of the latest write; see `ClusterModel.replay`."""
        return self._model.replay(event_id, _now_us())

    async def history(self) -> dict[str, Any]:
        """Return the cluster's metrics for the last ten minutes, as rows for the page's graphs."""
        samples = await self._request_all(read_samples)
        return {"rows": history(samples, self._model.names, self._model.unix_ms(_now_us()))}

    async def top(self) -> dict[str, Any]:
        """Return how busy each node is, and the largest rows of `kvorum top`."""
        nodes = self._model.status.members
        async with AsyncClerk(self._target) as clerk:
            request = read_workloads([node.endpoint for node in nodes], timeout=TIMEOUT_S)
            workloads = await perform(clerk, request)
        percents = {endpoint: workload.busy_percent for endpoint, workload in workloads.items()}
        return {
            "nodes": [
                {"name": node.name, "busy_percent": percents.get(node.endpoint)} for node in nodes
            ],
            "rows": [row._asdict() for row in work_rows(workloads.values())[:TOP_ROWS]],
            "notes": describe_unexplained(
                {node.name: workloads.get(node.endpoint) for node in nodes}
            ),
        }

    async def watches(self) -> dict[str, Any]:
        """Return the watched key ranges on each node, the most watched first."""
        items = [
            {
                "node": name,
                "space": to_base64(watched.space),
                "start": to_base64(watched.start),
                "end": to_base64(watched.end),
                "clients": watched.clients,
            }
            for name, clients in (await self._request_all(read_clients)).items()
            for watched in clients.watches
        ]
        return {"items": sorted(items, key=lambda item: -int(item["clients"]))}

    async def _request_all[T](self, request: Callable[[str], ClientProcedure[T]]) -> dict[str, T]:
        """Send a request to every node. Nodes that fail or time out are left out.

        Raises:
            PermissionDenied: A node denied the request.
        """
        nodes = self._model.status.nodes
        async with AsyncClerk(self._target) as clerk:
            requests = (perform(clerk, request(node.endpoint)) for node in nodes)
            results = await asyncio.gather(*requests, return_exceptions=True)
        responses: dict[str, T] = {}
        for node, result in zip(nodes, results, strict=True):
            if not isinstance(result, BaseException):
                responses[node.name] = result
            elif isinstance(result, PermissionDenied) or not isinstance(result, NotApplied):
                raise result
        return responses

    def _start(self) -> None:
        self._model.resume(_now_us())
        self._processes = {}
        self._clerk = AsyncClerk(self._target)
        self._monitor = ClusterMonitor(
            self._model.status.name,
            self._addresses(),
            self._known,
            self._target.encryption,
            with_counters=True,
            timeout_s=TIMEOUT_S,  # so that it tells a slow leader from an unreachable one
            origin=self._target.origin,
        )
        self._monitor.poller.is_adaptive = True
        self._requests.clear()
        self._repeat(MONITOR_INTERVAL_S, self._turn_monitor)
        self._repeat(FRAME_INTERVAL_S, self._tick)
        if self._supervisor:
            self._repeat(SUPERVISOR_INTERVAL_S, partial(self._poll_supervisor, self._supervisor))
        if not self._region:
            self._regions = RegionMap(self._model.names)
            self._repeat(REGIONS_INTERVAL_S, self._update_map)

    def _stop(self) -> None:
        for task in (*self._tasks, *self._requests.values()):
            task.cancel()
        self._tasks.clear()
        self._clerk.close()
        self._monitor.poller.close()

    def _addresses(self) -> Nodes:
        return tuple(node.address for node in self._model.status.nodes)

    def _repeat(self, interval_s: float, action: Callable[[], Coroutine[Any, Any, None]]) -> None:
        async def loop() -> None:
            while True:
                due = time.monotonic() + interval_s
                await action()
                await asyncio.sleep(max(0, due - time.monotonic()))

        self._tasks.append(asyncio.create_task(loop()))
        self._tasks[-1].add_done_callback(self._on_task_done)

    def _on_task_done(self, task: Task[None]) -> None:
        """If a polling task crashed, close every viewer's event stream.

        The browsers then reconnect, which restarts the polling.
        """
        if not task.cancelled():
            context = {"message": "polling for the web page failed", "exception": task.exception()}
            task.get_loop().call_exception_handler(context)
            for queue in list(self._viewers):
                _end_stream(queue)

    async def _turn_monitor(self) -> None:
        self._monitor.poller.turn()

    async def _tick(self) -> None:
        """Process the nodes' responses, send an update to all viewers, and poll the nodes again."""
        self._model.on_status(self._monitor.poll(0, self._processes))
        self._monitor.configure(self._addresses())  # a removed node is shown until it stops
        while self._views:
            self._model.on_raft_view(*self._views.pop(0))
        self._broadcast()
        self._ask_each(self._poll_raft)

    def _ask_each(self, poll: Callable[[NodeStatus], Coroutine[Any, Any, None]]) -> None:
        """Run `poll` in the background for each node whose last such request has finished."""
        for node in self._model.status.nodes:
            last = self._requests.get((poll, node.id))
            if not node.is_foreign and (last is None or last.done()):
                self._requests[poll, node.id] = asyncio.create_task(poll(node))

    async def _poll_raft(self, node: NodeStatus) -> None:
        after = self._model.trace_cursor(node.id)
        every = self._model.sample_every
        request = read_raft_view(
            node.endpoint,
            after=after,
            every=every,
            region=self._region,
            timeout=RAFT_VIEW_TIMEOUT_S,
        )
        with suppress(NotApplied):
            requested_at = _now_us()
            view = await perform(self._clerk, request)
            self._views.append(_PolledView(node.id, view, requested_at, received_at=_now_us()))

    async def _poll_peers(self, node: NodeStatus) -> None:
        with suppress(NotApplied):
            reports = await perform(self._clerk, read_peers(node.endpoint, timeout=TIMEOUT_S))
            self._regions.on_reports(node.id, reports)

    async def _update_map(self) -> None:
        model, regions, updated = self._model, self._regions, None
        if model.is_waiting(_now_us()):
            return
        version = model.catalog_version()
        if version is not None:
            self._ask_each(self._poll_peers)
            if not self._map:  # without the first reports, every replica would be shown as down
                polls = (self._requests[self._poll_peers, node] for node in model.status.up)
                await asyncio.gather(*polls)
            now = model.unix_ms(_now_us())
            if regions.needs_catalog(version, now):
                try:
                    regions.on_catalog(await self._read_catalog(), version, now)
                except NotApplied:
                    if not self._map:  # otherwise the reports still update the last catalog
                        return
            status = model.status
            updated = regions.update(status.up, len(status.stores), model.unix_ms(_now_us()))
        if updated != self._map:
            self._map, self._map_number = updated, self._map_number + 1

    async def _read_catalog(self) -> Catalog | None:
        """Read the catalog of regions with stale reads, which work without a quorum.

        Return None if the page has no credentials, or its user has access to no sharded space.
        """
        try:
            spaces, records = await perform(self._clerk, read_catalog("", "stale", TIMEOUT_S))
        except PermissionDenied:
            return None
        return (spaces, records) if spaces or not self._target.credentials else None

    async def _poll_supervisor(self, request: SupervisorRequest) -> None:
        report = await asyncio.to_thread(request, "report", "", TIMEOUT_S)
        self._processes = report.nodes if report else {}

    def _broadcast(self) -> None:
        frame = self._model.next_frame(_now_us()) | {"cluster": self._cluster_info}
        if self._map is not None or self._model.status.has_regions:
            frame["sharded"] = True
        events = self._model.events
        encoded: dict[tuple[int, bool], bytes] = {}  # viewers with the same needs share one
        for queue, viewer in list(self._viewers.items()):
            if queue.full():
                _end_stream(queue)
                continue
            needs_map = viewer.map_number != self._map_number and bool(self._map)
            needs = viewer.last_event, needs_map
            if needs not in encoded:
                new_events = [event._asdict() for event in events.after(viewer.last_event)]
                regions = {"regions": self._map} if needs_map else {}
                encoded[needs] = server_sent_event(frame | regions | {"events": new_events})
            queue.put_nowait(encoded[needs])
            self._viewers[queue] = _Viewer(self._map_number, events.last_id)


def server_sent_event(value: object) -> bytes:
    """Encode a value as JSON in one server-sent event."""
    return b"data: " + json.dumps(value, separators=(",", ":")).encode() + b"\n\n"


def to_base64(value: bytes) -> str:
    """Encode a key or a value for a JSON response."""
    return b64encode(value).decode()


def from_base64(parameter: str) -> bytes:
    """Decode a key in a query, or raise ValueError if it is not base64."""
    return b64decode(parameter, validate=True)


def _end_stream(queue: Queue[bytes | None]) -> None:
    if queue.full():
        queue.get_nowait()
    queue.put_nowait(None)


def _now_us() -> int:
    return time.monotonic_ns() // 1000
