"""A simulated process whose actors each have a mailbox and an event loop, as in actors/loop.py.

The process may crash between any two effects, such as sending a message or writing to disk. While
the process is paused nothing runs, and all events that became due run when it resumes.
"""

from collections.abc import Callable
from typing import Any

from ..timeline import Timeline

Handler = Callable[[Any], None]


class Process:
    """A simulated OS process, from start to crash. Its threads pause and crash together."""

    def __init__(self, timeline: Timeline, number: int, on_crash: Callable[[], None]) -> None:
        self.timeline = timeline
        self.number = number
        self.is_alive = True
        self.is_paused = False
        self._pauses_in_turn = False
        self._crash_countdown = 0  # if n > 0, crash just before the n-th effect from now
        self._actors: list[SimulatedActor] = []
        self._on_crash = on_crash
        self._deferred: list[tuple[Handler, Any]] = []

    @property
    def is_running(self) -> bool:
        """Whether the process is alive and not paused."""
        return self.is_alive and not self.is_paused

    def add_actor(self, actor: SimulatedActor) -> None:
        """Register an actor (a simulated thread), to wake it when a process pause ends."""
        self._actors.append(actor)

    def crash_after(self, effects: int) -> None:
        """Schedule a crash before a later send or disk write. `effects=1` means the next one."""
        self._crash_countdown = effects

    def heal(self) -> None:
        """Cancel any scheduled crash or pause."""
        self._crash_countdown = 0
        self.resume()

    def pauses_now(self) -> bool:
        """Pause the process if `pause(in_turn=True)` was called, and return whether it paused.

        The event loop calls this partway through each turn, so that the simulation can pause a
        process in the middle of its work.
        """
        if not self._pauses_in_turn:
            return False
        self._pauses_in_turn = False
        self.pause()
        return True

    def crashes_now(self) -> bool:
        """Crash the process if a crash is scheduled for this send or disk write.

        Call this before each send or write. It returns True if the process is dead.
        """
        if self._crash_countdown:
            self._crash_countdown -= 1
            if self._crash_countdown == 0:
                self.crash()
        return not self.is_alive

    def after(self, units: int, action: Handler, argument: object = None) -> None:
        """Schedule an action. A pause postpones it, and a crash cancels it."""
        self.timeline.after(units, self._on_time, (action, argument))

    def crash(self) -> None:
        """Kill the process."""
        if self.is_alive:
            self.is_alive = False
            self.timeline.note(self.number, "crashes")
            self._on_crash()

    def pause(self, *, in_turn: bool = False) -> None:
        """Pause the process now, or in the middle of its next turn."""
        if in_turn:
            self._pauses_in_turn = True
        else:
            self.is_paused = True
            self.timeline.note(self.number, "pauses")

    def resume(self) -> None:
        """Continue after a pause."""
        self._pauses_in_turn = False
        if not self.is_alive or not self.is_paused:
            return
        self.timeline.note(self.number, "resumes")
        self.is_paused = False
        deferred, self._deferred = self._deferred, []
        for action, argument in deferred:
            self._on_time((action, argument))
        for actor in self._actors:
            actor.wake()

    def _on_time(self, due: tuple[Handler, Any]) -> None:
        if not self.is_alive:
            return
        if self.is_paused:
            self._deferred.append(due)
        else:
            action, argument = due
            action(argument)


class SimulatedActor:
    """A simulated thread. Each turn drains its mailbox, then flushes its output."""

    def __init__(
        self,
        process: Process,
        tick: Callable[[], None],
        flush: Callable[[], None] = lambda: None,
        idle_ticks: Callable[[], int] = lambda: 0,
    ) -> None:
        self._process = process
        self._tick = tick
        self._flush = flush
        self._idle_ticks = idle_ticks
        self._inbox: list[tuple[Handler, Any]] = []
        self._taken: list[tuple[Handler, Any]] = []
        self._ticks_due = 0
        self._turn_due = False
        self._last_arrival: dict[Handler, int] = {}
        process.add_actor(self)

    def send(self, handle: Handler, message: object, units: int) -> None:
        """Deliver `message` to the callback `handle` after `units` of simulated time.

        Messages for the same callback keep their order.
        """
        now = self._process.timeline.now
        arrival = max(now + units, self._last_arrival.get(handle, 0))
        self._last_arrival[handle] = arrival
        self._process.timeline.after(arrival - now, self._on_arrival, (handle, message))

    def put(self, handle: Handler, message: object) -> None:
        """Add a message to the mailbox immediately, even while the process is paused."""
        self._on_arrival((handle, message))

    def on_tick(self) -> None:
        """Count a timer tick, and run a turn unless the thread is idle.

        An idle thread lets several ticks accumulate, and then handles them in one turn.
        """
        self._ticks_due += 1
        if self._process.is_running and self._ticks_due > self._idle_ticks():
            self._turn(None)

    def wake(self) -> None:
        """Schedule a turn if there is anything to do."""
        if (self._inbox or self._ticks_due) and not self._turn_due and self._process.is_running:
            self._turn_due = True
            self._process.after(self._process.timeline.swarm.turn_units, self._turn)

    def _on_arrival(self, delivery: tuple[Handler, Any]) -> None:
        if self._process.is_alive:
            self._inbox.append(delivery)
            self.wake()

    def _turn(self, _: object) -> None:
        """Run one turn of the simulated thread's event loop."""
        self._turn_due = False
        # Take the messages before reading the clock. Otherwise a message could be handled with
        # a time from before its arrival.
        self._taken += self._inbox
        self._inbox.clear()
        if self._process.pauses_now():
            self._process.after(0, self._finish_turn)
        else:
            self._finish_turn(None)

    def _finish_turn(self, _: object) -> None:
        for _each in range(self._ticks_due):
            self._tick()
        self._ticks_due = 0
        taken, self._taken = self._taken, []
        for handle, message in taken:
            if self._process.is_alive:
                handle(message)
        if self._process.is_alive:
            self._flush()
