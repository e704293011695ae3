"""Polls every node while the web page is open, and sends each viewer ten updates per second."""

import asyncio
import json
import time
from asyncio import Queue, Task
from base64 import b64encode
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from ...client import (
    AsyncClerk,
    ErrorCode,
    NotApplied,
    PermissionDenied,
    RaftView,
    Target,
)
from ...client.async_link import perform
from ...client.nodes import read_clients, read_peers, read_raft_view, read_samples
from ...client.steps import Steps
from ...config import NodeAddress
from ...kv.clerk.op.admin import list_regions
from ...kv.clerk.op.results import CatalogPage
from ...version import __version__
from .model.cluster import LEADER, SLOW_US_MAX, ClusterModel
from .model.history import history
from .model.regions import RegionMap
from .settings import PageSettings, SupervisorRequest

FRAME_INTERVAL_S = 0.1
SUPERVISOR_INTERVAL_S = 0.25
COUNTERS_INTERVAL_S = 1.0
REGIONS_INTERVAL_S = 0.25
TIMEOUT_S = 1.0

FRAMES_MAX = 50
"""The most updates queued for a slow browser. Beyond that, the browser has to reconnect."""

T = TypeVar("T")


@dataclass(slots=True)
class _Viewer:
    """Tracks what one browser has already received, so that updates send only what is new."""

    map_number: int  # the region map is large, so it is sent only when it has changed
    last_event: int = 0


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
        self._cluster_info = {
            "name": config.cluster,
            "id": cluster_id,
            "controls": bool(self._supervisor),
            "version": __version__,
        }
        epoch_ms = (time.time_ns() - time.monotonic_ns()) / 1_000_000
        self._model = ClusterModel(config, node, epoch_ms)
        self._viewers: dict[Queue[bytes | None], _Viewer] = {}
        self._regions = RegionMap(self._model.names)
        self._map: dict[str, Any] | None = None  # None without sharded spaces; empty if expired
        self._map_number = 0
        self._tasks: list[Task[None]] = []
        self._view_requests: dict[str, Task[None]] = {}  # node name -> pending request
        # Each item is a node's name, its response, and the times of the request and the response.
        self._views: list[tuple[str, RaftView | None, int, int]] = []

    @property
    def has_viewers(self) -> bool:
        """Whether a browser is receiving updates."""
        return bool(self._viewers)

    async def frames(self) -> AsyncGenerator[bytes, None]:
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
        """Return the Raft messages sent shortly before and after an event, such as an election.

        If `event_id` is None, the last few seconds are covered. Returns None if the event is no
        longer stored.
        """
        return self._model.replay(event_id, _now_us())

    async def history(self) -> dict[str, Any]:
        """Return the cluster's metrics for the last ten minutes, as rows for the page's graphs."""
        samples = await self._request_all(read_samples)
        return {"rows": history(samples, self._model.names, self._model.unix_ms(_now_us()))}

    async def sessions(self) -> dict[str, Any]:
        """Return the most recently used client sessions, for the page's session list."""
        clients = await self._request_all(read_clients)
        # Every node has all sessions, but only the leader's idle times are accurate.
        source = max(clients, key=lambda name: self._model.role(name) == LEADER, default="")
        return {
            "items": [
                {"session": f"{session_id:04x}", "idle_ms": idle_ms, "writes": writes}
                for session_id, idle_ms, writes in (clients[source].sessions if source else ())
            ]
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

    async def _request_all(self, request: Callable[[str], Steps[T]]) -> dict[str, T]:
        """Send a request to every node. Nodes that fail or time out are left out.

        Raises:
            PermissionDenied: A node denied the request.
        """
        nodes = list(self._model.nodes)
        denials: list[PermissionDenied] = []
        responses: dict[str, T] = {}

        async def send(clerk: AsyncClerk, node: NodeAddress) -> None:
            try:
                responses[node.name] = await perform(clerk, request(node.client))
            except PermissionDenied as error:
                denials.append(error)
            except NotApplied:
                pass

        async with AsyncClerk(self._target) as clerk:
            await asyncio.gather(*(send(clerk, node) for node in nodes if node.client))
        if denials:
            raise denials[0]
        return {node.name: responses[node.name] for node in nodes if node.name in responses}

    def _start(self) -> None:
        self._model.resume(_now_us())
        self._clerk = AsyncClerk(self._target)
        self._view_requests.clear()
        self._repeat(FRAME_INTERVAL_S, self._tick)
        if self._supervisor:
            self._repeat(SUPERVISOR_INTERVAL_S, partial(self._poll_supervisor, self._supervisor))
        if not self._region:
            self._regions = RegionMap(self._model.names)
            self._repeat(REGIONS_INTERVAL_S, self._update_map)
        for node in self._model.nodes:
            self._start_polling(node)

    def _start_polling(self, node: NodeAddress) -> None:
        self._repeat(COUNTERS_INTERVAL_S, partial(self._poll_counters, node.name))
        if not self._region:
            self._repeat(REGIONS_INTERVAL_S, partial(self._poll_peers, node.name))

    def _stop(self) -> None:
        for task in (*self._tasks, *self._view_requests.values()):
            task.cancel()
        self._tasks.clear()
        self._clerk.close()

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

    async def _tick(self) -> None:
        """Process the nodes' responses, send an update to all viewers, and poll the nodes again."""
        views, self._views = self._views, []
        for name, view, requested_at, received_at in views:
            if view is None:
                self._model.on_bootstrapping(name, received_at)
            else:
                self._model.on_raft_view(name, view, requested_at, received_at)
        self._broadcast()
        for node in self._model.nodes:
            if node.name not in self._view_requests or self._view_requests[node.name].done():
                self._view_requests[node.name] = asyncio.create_task(self._poll_raft(node))

    async def _poll_raft(self, node: NodeAddress) -> None:
        after, every = self._model.trace_cursor(node.name), self._model.sample_every
        view, requested_at, timeout_s = None, _now_us(), SLOW_US_MAX / 1e6
        try:
            view = await perform(
                self._clerk,
                read_raft_view(
                    node.client, after=after, every=every, region=self._region, timeout=timeout_s
                ),
            )
        except NotApplied as error:
            # A bootstrapping node responds with NOT_LEADER.
            if error.code is not ErrorCode.NOT_LEADER:
                return
        self._views.append((node.name, view, requested_at, _now_us()))

    async def _poll_counters(self, name: str) -> None:
        admin, model, node = self._clerk.admin, self._model, self._model.address(name)
        with suppress(NotApplied):
            model.on_status(node.name, await admin.status(node.client), _now_us())
            model.on_counters(node.name, await admin.counters(node.client), _now_us())
            members = await admin.members(node.client, timeout=TIMEOUT_S)
            for added in model.on_members(node.name, members, _now_us()):
                self._start_polling(added)

    async def _poll_peers(self, name: str) -> None:
        node = self._model.address(name)
        if self._model.catalog_version(_now_us()) is not None:
            with suppress(NotApplied):
                reports = await perform(self._clerk, read_peers(node.client, timeout=TIMEOUT_S))
                self._regions.on_reports(node.node_id, reports)

    async def _update_map(self) -> None:
        model, regions, updated = self._model, self._regions, None
        if (version := model.catalog_version(_now_us())) is not None:
            if regions.needs_catalog(version, model.unix_ms(_now_us())):
                try:
                    regions.on_catalog(
                        await self._read_catalog(), version, model.unix_ms(_now_us())
                    )
                except NotApplied:
                    if not self._map:  # otherwise the reports still update the last catalog
                        return
            now = _now_us()
            updated = regions.update(model.up_nodes(now), model.member_count, model.unix_ms(now))
        if updated != self._map:
            self._map, self._map_number = updated, self._map_number + 1

    async def _read_catalog(self) -> list[CatalogPage] | None:
        """Read the catalog of regions with stale reads, which work without a quorum.

        Return None if the page has no credentials, or its user has access to no sharded space.
        """
        pages: list[CatalogPage] = []
        try:
            while not pages or pages[-1].has_more:
                after = pages[-1].regions[-1].id if pages else 0
                request = list_regions(after=after, consistency="stale", timeout=TIMEOUT_S)
                pages.append(await self._clerk.call(request))
        except PermissionDenied:
            return None
        return pages if pages[0].spaces or not self._target.credentials else None

    async def _poll_supervisor(self, request: SupervisorRequest) -> None:
        report = await asyncio.to_thread(request, "report", "", TIMEOUT_S)
        self._model.on_report(report["nodes"] if report else {})

    def _broadcast(self) -> None:
        frame = self._model.next_frame(_now_us()) | {"cluster": self._cluster_info}
        if self._map is not None:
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


def _end_stream(queue: Queue[bytes | None]) -> None:
    if queue.full():
        queue.get_nowait()
    queue.put_nowait(None)


def _now_us() -> int:
    return time.monotonic_ns() // 1000
