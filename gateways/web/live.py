"""Watches all nodes while somebody looks, and sends the picture of the cluster ten times a second.

A page on any node asks every node, at its client port. When the last viewer leaves, nothing of it
goes on.
"""

import asyncio
import json
import time
from asyncio import Queue, Task
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from ... import __version__
from ...actors.net.curve import encryption_of
from ...client import AsyncClerk, ErrorCode, NotApplied, RaftView, Target
from ...config import NodeAddress
from .picture.cluster import ClusterPicture
from .settings import PageSettings, SupervisorRequest

FRAME_S = 0.1
REPORT_S = 0.25
COUNTERS_S = 1.0
UNANSWERED_S = 1.0

FRAMES_MAX = 50
"""The most frames that wait for a slow viewer; then its stream ends, and its page reconnects."""


class LiveCluster:
    """All viewers of this node's page share one picture."""

    def __init__(self, settings: PageSettings, cluster_id: str) -> None:
        config, node, self._supervisor = settings
        self._encryption = encryption_of(config)
        self._cluster = {
            "name": config.cluster,
            "id": cluster_id,
            "controls": bool(self._supervisor),
            "version": __version__,
            "keys": None,
        }
        time_ms = (time.time_ns() - time.monotonic_ns()) / 1_000_000
        self.picture = ClusterPicture(config, node, time_ms)
        self._viewers: dict[Queue[bytes | None], int] = {}  # with the last event that each knows
        self._tasks: list[Task[None]] = []
        self._asked: dict[str, Task[None]] = {}  # the pending RaftView requests, by node
        self._answers: list[tuple[str, RaftView | None, int, int]] = []  # asked and answered when

    async def frames(self) -> AsyncGenerator[bytes, None]:
        """One viewer's stream of frames."""
        frames: Queue[bytes | None] = Queue(FRAMES_MAX)
        self._viewers[frames] = 0
        if not self._tasks:
            self._start()
        try:
            while (frame := await frames.get()) is not None:
                yield frame
        finally:
            self._viewers.pop(frames, None)
            if not self._viewers:
                self._stop()

    def _start(self) -> None:
        self.picture.resume(now_us())
        endpoints = [node.client for node in self.picture.nodes]
        self._clerk = AsyncClerk(Target(endpoints[:1], None, self._encryption))
        self._asked.clear()
        self._begin(_every(FRAME_S, self._turn))
        if self._supervisor:
            self._begin(self._poll_supervisor(self._supervisor))
        for node in self.picture.nodes:
            self._follow(node)

    def _follow(self, node: NodeAddress) -> None:
        """Ask this node, too."""
        self._begin(_every(COUNTERS_S, partial(self._ask_counters, node)))

    def _begin(self, loop: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(loop))
        self._tasks[-1].add_done_callback(self._on_end)

    def _stop(self) -> None:
        for task in (*self._tasks, *self._asked.values()):
            task.cancel()
        self._tasks.clear()
        self._clerk.close()

    def _on_end(self, task: Task[None]) -> None:
        """A fault of ours ends all streams; the pages connect again, and all begins anew."""
        if not task.cancelled():
            told = {"message": "the picture of the cluster failed", "exception": task.exception()}
            task.get_loop().call_exception_handler(told)
            for frames in list(self._viewers):
                self._end(frames)

    def _end(self, frames: Queue[bytes | None]) -> None:
        if frames.full():
            frames.get_nowait()
        frames.put_nowait(None)

    async def _turn(self) -> None:
        """Take the answers, send a frame, and ask again: all at once, to wake up seldom."""
        answers, self._answers = self._answers, []
        for name, answer, asked_at, now in answers:
            if isinstance(answer, RaftView):
                self.picture.on_live(name, answer, asked_at, now)
            else:  # it does not take part yet, and says so
                self.picture.news[name].heard_at = now
        self._draw()
        for node in self.picture.nodes:
            if node.name not in self._asked or self._asked[node.name].done():
                self._asked[node.name] = asyncio.create_task(self._ask_live(node))

    async def _ask_live(self, node: NodeAddress) -> None:
        after, every, asked_at = self.picture.news[node.name].traced, self.picture.every, now_us()
        view = None
        try:
            view = await self._clerk.admin.raft_view(
                node.client, after=after, every=every, timeout=UNANSWERED_S
            )
        except NotApplied as error:
            if error.code is not ErrorCode.NOT_LEADER:  # the response of a bootstrapping node
                return
        self._answers.append((node.name, view, asked_at, now_us()))

    async def _ask_counters(self, node: NodeAddress) -> None:
        admin, name = self._clerk.admin, node.name
        with suppress(NotApplied):
            self.picture.on_status(name, await admin.status(node.client), now_us())
            self.picture.on_counters(name, await admin.counters(node.client), now_us())
            members = await admin.members(node.client, timeout=UNANSWERED_S)
            for added in self.picture.on_members(name, tuple(members), now_us()):
                self._follow(added)

    async def _poll_supervisor(self, request: SupervisorRequest) -> None:
        while True:
            report = await asyncio.to_thread(request, "report", "", UNANSWERED_S)
            self.picture.on_report(report["nodes"] if report else {})
            await asyncio.sleep(REPORT_S)

    def _draw(self) -> None:
        """Make one frame; the viewers that know the same events get the same bytes."""
        frame = self.picture.frame(now_us()) | {"cluster": self._cluster}
        made: dict[int, bytes] = {}
        events = self.picture.events
        for frames, known in list(self._viewers.items()):
            if known not in made:
                news = [event._asdict() for event in events.after(known)]
                made[known] = event_of(frame | {"events": news})
            if frames.full():
                self._end(frames)
                continue
            frames.put_nowait(made[known])
            self._viewers[frames] = events.number


async def _every(seconds: float, act: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Act again and again, so often or as often as it can."""
    while True:
        due = time.monotonic() + seconds
        await act()
        await asyncio.sleep(max(0, due - time.monotonic()))


def now_us() -> int:
    """The gateway's clock."""
    return time.monotonic_ns() // 1000


def event_of(value: object) -> bytes:
    """One event of a stream."""
    return b"data: " + json.dumps(value, separators=(",", ":")).encode() + b"\n\n"
