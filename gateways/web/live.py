"""Watches all nodes while somebody looks, and sends the picture of the cluster ten times a second.

A page on any node asks every node, at its client port. When the last viewer leaves, nothing of it
goes on.
"""

import asyncio
import json
import time
from asyncio import Queue, Task
from collections.abc import AsyncGenerator, Callable, Coroutine
from functools import partial
from typing import Any

from ... import __version__
from ...actors.net.curve import encryption_of
from ...client.questions import Question, Questions
from ...config import NodeAddress
from ...messages.client import (
    ClientReply,
    Counters,
    CountersRequest,
    MemberList,
    MembersRequest,
    RaftView,
    RaftViewRequest,
    Status,
    StatusRequest,
)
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
        self._asked: dict[str, int] = {}  # by node: when its unanswered question was sent
        self._answers: list[tuple[str, ClientReply, int, int]] = []  # asked and answered when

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
        self._questions = Questions(self._encryption)
        self._asked.clear()
        self._begin(_every(FRAME_S, self._turn))
        if self._supervisor:
            self._begin(self._poll_supervisor(self._supervisor))
        for node in self.picture.nodes:
            self._follow(node)

    def _follow(self, node: NodeAddress) -> None:
        """Ask this node, too."""
        self._questions.add(node.name, node.client)
        self._begin(_every(COUNTERS_S, partial(self._ask_counters, node.name)))

    def _begin(self, loop: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(loop))
        self._tasks[-1].add_done_callback(self._on_end)

    def _stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        self._tasks.clear()
        self._questions.close()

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
            self._ask_live(node.name, now_us())

    def _ask_live(self, name: str, now: int) -> None:
        asked_at = self._asked.get(name)
        if asked_at is not None and now - asked_at < UNANSWERED_S * 1_000_000:
            return
        if asked_at is not None:
            self._questions.reconnect(name)

        def on_answer(answer: ClientReply) -> None:
            self._asked.pop(name, None)
            self._answers.append((name, answer, now, now_us()))

        self._asked[name] = now
        after, every = self.picture.news[name].traced, self.picture.every
        self._questions.post(name, partial(RaftViewRequest, after=after, every=every), on_answer)

    async def _ask_counters(self, name: str) -> None:
        questions: tuple[Callable[[int], Question], ...] = (
            StatusRequest,
            CountersRequest,
            MembersRequest,
        )
        for question in questions:
            answer = await self._questions.ask(name, question, UNANSWERED_S)
            if isinstance(answer, Status):
                self.picture.on_status(name, answer, now_us())
            elif isinstance(answer, Counters):
                self.picture.on_counters(name, dict(answer.counters), now_us())
            elif isinstance(answer, MemberList):
                for node in self.picture.on_members(name, answer.members, now_us()):
                    self._follow(node)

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
