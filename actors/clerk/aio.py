"""All frames that the AsyncClerks of one event loop have at a moment leave together.

A frame wakes libzmq's thread, which costs more than the frame; frames right behind it find that
thread awake. One timer serves all clerks (decision 0006).
"""

import time
from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable, Iterable
from weakref import WeakValueDictionary

from ...kv.client.outcomes import NEVER, Settled
from .connections import Connections

TIMER_S_MIN = 0.001
"""Timers are no finer than this."""


class BatchedClerk:
    """One clerk among those of its event loop."""

    def __init__(
        self,
        batching: "LoopBatching",
        connections: Connections,
        tell: Callable[[list[Settled]], None],
    ) -> None:
        self.is_called = False  # it takes part in the next batch
        self.connections = connections
        self.tell = tell
        self._batching = batching

    def call(self) -> None:
        """It has something for the next batch."""
        self._batching.call(self)

    def hear(self, descriptors: Iterable[int] | None) -> None:
        """Take what came; tasks that are woken by it may ask in the same batch."""
        self.tell(self.connections.hear(descriptors))
        self._batching.call_after_tasks(self)


class LoopBatching:
    """The clerks of one event loop."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._called: dict[BatchedClerk, None] = {}  # in this order, each once
        self._heard: dict[BatchedClerk, None] = {}
        self._is_scheduled = False
        self._waiting: dict[BatchedClerk, float] = {}  # when each is due
        self._timer: TimerHandle | None = None
        self._timer_at = NEVER

    def call(self, clerk: BatchedClerk) -> None:
        """It takes part in the next batch, once."""
        clerk.is_called = True
        self._called[clerk] = None
        if not self._heard:  # else the batch comes after the tasks that were just answered
            self._schedule()

    def call_after_tasks(self, clerk: BatchedClerk) -> None:
        """As call, once the tasks that are woken by now have run: they may have more to ask."""
        clerk.is_called = True
        if not self._heard:
            self._loop.call_soon(self._call_heard)
        self._heard[clerk] = None

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._send_batch)

    def _call_heard(self) -> None:
        """One clerk alone sends at once; of several the last may have woken further tasks."""
        heard, self._heard = self._heard, {}
        self._called |= heard
        if len(heard) == 1:
            self._send_batch()
        else:
            self._schedule()

    def _send_batch(self) -> None:
        called, self._called = self._called, {}
        self._is_scheduled = False
        for clerk in called:  # all of them first: an error in one must not lock the others out
            clerk.is_called = False
        for clerk in called:
            if settled := clerk.connections.decide():
                clerk.tell(settled)
        for clerk in called:
            clerk.connections.speak()
        for clerk in called:
            if clerk.connections.listen():
                clerk.hear(())  # news that no descriptor would tell of
            due = clerk.connections.due()
            if due == NEVER:
                self._waiting.pop(clerk, None)
                continue
            self._waiting[clerk] = due
            if due < self._timer_at:
                self._set_timer(due)

    def _set_timer(self, due: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = due
        wait_s = max(TIMER_S_MIN, due - time.monotonic())
        self._timer = self._loop.call_later(wait_s, self._on_timer)

    def _on_timer(self) -> None:
        """Most clerks were put off since it was set: cheaper than setting it each time."""
        self._timer, self._timer_at = None, NEVER
        now = time.monotonic()
        for clerk in [clerk for clerk, due in self._waiting.items() if due <= now]:
            del self._waiting[clerk]
            clerk.hear(None)
        if self._waiting:
            self._set_timer(min(self._waiting.values()))


_batchings: WeakValueDictionary[AbstractEventLoop, LoopBatching] = WeakValueDictionary()


def batching_of(loop: AbstractEventLoop) -> LoopBatching:
    """The batching of a loop; it lasts as long as a clerk holds it."""
    batching = _batchings.get(loop)
    if batching is None:
        batching = _batchings[loop] = LoopBatching(loop)
    return batching
