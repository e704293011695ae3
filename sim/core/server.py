"""A simulated server, from one start until the next crash: a Raft core and its driver.

The driver processes each `Ready` in order, and may crash between any two steps. Only the disk
survives, and a new `SimulatedServer` starts from it.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Concatenate, NamedTuple

from msgspec.structs import astuple

from ...messages.peer import InstallSnapshot, Message
from ...raft import core
from ...raft.reads import has_lease
from ...raft.state.record import CommittedEntries, Raft, Ready, Role, Write
from ...raftstore.store import idle_ticks
from ..invariants.core import Invariants, pending_effects
from ..network import Network
from ..timeline import Timeline
from ..transcript import describe
from . import partial_ready
from .disk import SimulatedDisk
from .machine import SimulatedState
from .service import Service
from .snapshots import SnapshotTransfers, StagedChunk
from .writer import SimulatedWriter


class Read(NamedTuple):
    """A client read, which is queued until the server's next turn."""

    context: int
    lease: bool


class SimulatedServer:
    """A simulated Raft server process: its Raft state, state machine and event loop.

    This object is lost in a crash. The server's disk is a separate object.
    """

    def __init__(
        self,
        timeline: Timeline,
        network: Network,
        invariants: Invariants,
        server_id: int,
        disk: SimulatedDisk,
        tick_units: int,
        on_crash: Callable[[SimulatedServer], None],
    ) -> None:
        self.server_id = server_id
        self.disk = disk
        self.is_alive = True
        self.is_paused = False
        self._crash_countdown = 0  # if n > 0, crash just before the n-th action from now
        self.tick_units = tick_units
        self._timeline = timeline
        self._network = network
        self._invariants = invariants
        self._on_crash = on_crash
        self._inbox: list[Message | Read] = []
        self._taken: list[Message | Read] = []  # taken from the inbox but not yet stepped
        self._turn_due = False
        self._pauses_in_turn = False
        self._ticks_due = 0
        self._backlog: list[tuple[Callable[[Any], None], Any]] = []  # I/O completed during a pause
        self._snapshots = SnapshotTransfers()
        random = Random(timeline.random.getrandbits(32))
        self.raft = core.start(0, server_id, timeline.swarm.config, random, disk.load())
        self.service = Service(timeline, invariants, disk.state)
        self.writer = SimulatedWriter(timeline, invariants, server_id, disk, self._on_durable)
        invariants.on_start(self.raft)
        timeline.after(timeline.random.randrange(tick_units), self._on_tick)
        timeline.note(server_id, "starts", disk.hard_state)

    def __str__(self) -> str:
        raft, log = self.raft, self.raft.log
        role = f"paused {raft.role.value}" if self.is_paused else raft.role.value
        indexes = f"log {log.truncated_index}..{log.stable_index}..{log.last_index}"
        applied = f"commit {raft.commit_index}, applied {raft.last_applied}"
        members = describe(raft.membership)
        return (
            f"S{self.server_id} {role} in term {raft.current_term}, leader S{raft.leader_id}, "
            f"{indexes}, {applied}, members {members}"
        )

    @property
    def is_running(self) -> bool:
        """Whether the process is neither crashed nor paused."""
        return self.is_alive and not self.is_paused

    @property
    def is_leader(self) -> bool:
        """Whether the server is running and thinks it is the leader."""
        return self.is_running and self.raft.role is Role.LEADER

    # External events

    def receive(self, message: Message) -> None:
        """Queue a message for the next turn."""
        self._inbox.append(message)
        self._wake()

    def call[**P, R](
        self, event: Callable[Concatenate[Raft, P], R], *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Call `event(raft, *args, **kwargs)` on this server's Raft state, and return the result.

        This also checks the invariants, and schedules a turn.
        """
        result = event(self.raft, *args, **kwargs)
        self._timeline.note(self.server_id, f"{event.__name__} {args} ->", result)
        self._invariants.observe(self.raft)
        self._wake()
        return result

    def read(self, context: int, *, lease: bool) -> None:
        """Queue a linearizable read for the server's next turn."""
        self.service.expect(context)
        self._inbox.append(Read(context, lease))
        self._wake()

    def run_turn(self) -> None:
        """Run one turn of the server's event loop immediately."""
        self._turn()

    def save(self) -> None:
        """Start writing the state machine to the simulated disk, in the background."""
        self._timeline.after(self._timeline.swarm.save_units, self._on_saved, self.service.state)

    def abort_snapshots(self) -> None:
        """Discard all outgoing and incoming snapshots."""
        self._snapshots.unpin_all()
        receiving = self.raft.receiving
        if receiving is not None:
            index = receiving.snapshot.last_included_index
            self.call(core.snapshot_refused, receiving.source, index)

    def pause(self, *, in_turn: bool = False) -> None:
        """Pause the simulated process, as SIGSTOP would. Disk writes in progress still complete.

        If `in_turn` is set, the pause starts in the middle of the next turn.
        """
        if in_turn:
            self._pauses_in_turn = True
            return
        self.is_paused = True
        self._timeline.note(self.server_id, "pauses")

    def resume(self) -> None:
        """Resume after a pause, and deliver the ticks that elapsed during it."""
        self._pauses_in_turn = False
        if not self.is_alive or not self.is_paused:
            return
        self._timeline.note(self.server_id, "resumes, ticks missed:", self._ticks_due)
        self.is_paused = False
        self._turn_due = False
        if self._taken:
            self._finish_turn()
        self._deliver_ticks()
        backlog, self._backlog = self._backlog, []
        for action, argument in backlog:
            self._when_running(action, argument)
        self._wake()

    def crash_after(self, steps: int) -> None:
        """Schedule a crash before a later send or write. `steps=1` means the next one."""
        self._crash_countdown = steps

    def heal(self) -> None:
        """Cancel any scheduled crash, pause or disk stall."""
        self._crash_countdown = 0
        self.writer.heal()
        self.resume()

    def crash(self) -> None:
        """Crash the server. The write in flight may or may not reach the disk."""
        self.is_alive = False
        self._timeline.note(self.server_id, "crashes")
        self.writer.on_crash()
        self._on_crash(self)

    # Turns

    def _wake(self) -> None:
        if not self._turn_due and not self.is_paused:
            self._turn_due = True
            self._timeline.after(self._timeline.swarm.turn_units, self._on_turn)

    def _on_tick(self, _: object) -> None:
        if not self.is_alive:
            return
        self._timeline.after(self.tick_units, self._on_tick)
        self._ticks_due += 1
        if not self.is_paused:
            self._turn()

    def _on_turn(self, _: object) -> None:
        if self._turn_due and self.is_alive and not self.is_paused:
            self._turn()

    def _turn(self) -> None:
        """Run one turn of the event loop: advance Raft's clock, then handle the messages."""
        self._turn_due = False
        self._taken, self._inbox = self._inbox, []
        self._deliver_ticks()
        if self._pauses_in_turn:
            self._pauses_in_turn = False
            self.pause()
        else:
            self._finish_turn()

    def _deliver_ticks(self) -> None:
        for _ in range(self._ticks_due if self.is_alive else 0):
            before = pending_effects(self.raft) if idle_ticks(self.raft) else None
            core.tick(self.raft)
            is_idle = before is None or pending_effects(self.raft) == before
            assert is_idle, "idle: a tick had an effect although idle_ticks() allowed sleeping"
            self._invariants.observe(self.raft)
            self._invariants.check_bounds(self.raft)
        self._ticks_due = 0

    def _finish_turn(self) -> None:
        """Pass this turn's messages to Raft, then process the resulting `Ready`."""
        raft, observe = self.raft, self._invariants.observe
        for message in self._taken:
            self._timeline.note(self.server_id, "<-", message)
            if isinstance(message, Read):
                self._on_read(message)
            else:
                core.step(raft, message)
            observe(raft)
        self._taken.clear()
        ready = core.ready(raft)
        if self._crash_countdown:
            self._perform_until_crash(ready)
        else:
            self._perform(ready)

    def _on_read(self, read: Read) -> None:
        self._timeline.stats["reads under a lease"] += read.lease and has_lease(self.raft)
        refusal = core.read(self.raft, read.context, lease=read.lease)
        if refusal is not None:
            self._timeline.note(self.server_id, "refuses:", refusal)
            self.service.forget(read.context)

    def _perform(self, ready: Ready) -> None:
        soft_state, messages, write, received, to_send, committed, reads = astuple(ready)
        if soft_state is not None:
            self._timeline.note(self.server_id, "is now", soft_state)
        if messages:
            self._send(messages)
        if write is not None:
            self._start_write(write)
        for chunk in received:
            self._stage(chunk)
        for chunk in to_send:
            self._send_chunk(chunk)
        if committed is not None:
            self._start_apply(committed)
        for read_state in reads:
            self.service.on_read_state(read_state.context, read_state.read_index)

    def _perform_until_crash(self, ready: Ready) -> None:
        """Perform the message sends and disk writes that Raft requests, up to a planned crash.

        The simulation schedules a crash a number of steps ahead. If that point falls within
        `ready`, only the steps before it are performed, and then the server crashes.
        """
        count = partial_ready.count_steps(ready)
        if self._crash_countdown > count:
            self._crash_countdown -= count
            self._perform(ready)
        else:
            self._perform(partial_ready.first_steps(ready, self._crash_countdown - 1))
            self.crash()

    def _crashes_instead(self) -> bool:
        """Crash the server if a crash is scheduled for this send or write.

        Returns True if the server crashed. The caller must then skip the send or write.
        """
        if self._crash_countdown == 1:
            self.crash()
            return True
        self._crash_countdown = max(0, self._crash_countdown - 1)
        return False

    def _send(self, messages: tuple[Message, ...]) -> None:
        self._invariants.on_send(messages)
        self._network.send(messages)

    # Disk

    def _start_write(self, write: Write) -> None:
        self._timeline.note(self.server_id, "writes", write)
        units = self.writer.start(write)
        chance = self._timeline.swarm.crash_installing if write.snapshot is not None else 0.0
        if chance and self._timeline.random.random() < chance:
            when = self._timeline.random.randrange(units)
            self._timeline.after(when, self._crash_installing, write)

    def _crash_installing(self, write: Write) -> None:
        if self.is_alive and self.writer.is_writing(write):
            self.crash()

    def _on_durable(self, write: Write) -> None:
        """Handle a completed write, deferring it if the process is paused."""
        self._when_running(self._finish_write, write)

    def _finish_write(self, write: Write) -> None:
        messages = write.messages
        if 0 < self._crash_countdown <= len(messages) + 1:
            self._send(messages[: self._crash_countdown - 1])
            self.crash()
            return
        self._timeline.note(self.server_id, "finished write", write.number)
        self._send(messages)
        if write.snapshot is not None:
            self.service.install(self.writer.staged)
        core.persisted(self.raft, write)
        self._invariants.observe(self.raft)
        self._wake()

    def _on_saved(self, state: SimulatedState) -> None:
        """Complete a background save by storing `state` on the simulated disk.

        Does nothing if the server has crashed, or if the state on disk is already at least as new.
        """
        if not self.is_alive or state.last_applied <= self.disk.state.last_applied:
            return
        self.disk.state = state
        if not self._crashes_instead():
            self._when_running(self._finish_save, state)

    def _finish_save(self, state: SimulatedState) -> None:
        self.call(core.state_saved, state.last_applied)

    def _after(self, units: int, action: Callable[[Any], None], argument: object) -> None:
        """Run `action` after a delay, or immediately if the delay is zero."""
        if units:
            self._timeline.after(units, partial(self._when_running, action), argument)
        else:
            action(argument)

    def _when_running(self, action: Callable[[Any], None], argument: object) -> None:
        """Run `action` now. A paused server runs it on resuming, and a crashed server drops it."""
        if self.is_paused:
            self._backlog.append((action, argument))
        elif self.is_alive:
            action(argument)

    # State machine

    def _start_apply(self, committed: CommittedEntries) -> None:
        self.service.queue(committed)
        self._after(self._timeline.swarm.apply_units, self._finish_apply, None)

    def _finish_apply(self, _: object) -> None:
        if self.service.apply_next():
            core.applied(self.raft, self.service.state.last_applied)
            self._invariants.observe(self.raft)
            self._wake()

    # Snapshots

    def _send_chunk(self, request: InstallSnapshot) -> None:
        swarm = self._timeline.swarm
        if request.offset == 0 and self.disk.state.last_applied == request.last_included_index:
            self._snapshots.pin(self.disk.state, swarm.snapshot_padding)
        chunk = self._snapshots.read_chunk(request, swarm.chunk_bytes)
        if chunk is None:
            self._timeline.stats["snapshots abandoned"] += 1
            self.call(core.snapshot_failed, request.target)
            return
        self._send((chunk,))
        self._timeline.stats["chunks sent"] += 1
        self.call(core.snapshot_sent, chunk)

    def _stage(self, chunk: InstallSnapshot) -> None:
        staged = self._snapshots.stage(chunk)
        self._after(self._timeline.swarm.stage_units, self._finish_staging, staged)

    def _finish_staging(self, staged: StagedChunk) -> None:
        chunk, next_offset, state = staged
        index = chunk.last_included_index
        if chunk.done and state is None:
            self._timeline.stats["snapshots refused"] += 1
            self.call(core.snapshot_refused, chunk.source, index)
            return
        if state is not None and not self._is_installing():
            self.writer.staged = state
        self.call(core.snapshot_staged, chunk.source, index, next_offset)

    def _is_installing(self) -> bool:
        """Return whether a received snapshot has passed verification and is now being installed."""
        receiving = self.raft.receiving
        return receiving is not None and receiving.verified
