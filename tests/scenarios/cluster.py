"""The servers of a scenario, with their disks, state machines and network.

The cluster implements the driver contract in raft/core.py and records every event in `lines`. It is
fully deterministic: a message stays in flight until it is delivered or dropped, server N's election
timeout is `election_ticks_min + N`, and its read IDs start at `100 * N`.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from random import Random
from string import ascii_lowercase

from msgspec.structs import astuple

from kvorum.messages.peer import (
    COMMAND,
    Entry,
    HardState,
    InstallSnapshot,
    Membership,
    Message,
    Snapshot,
)
from kvorum.raft import core
from kvorum.raft.state.record import (
    CommittedEntries,
    PersistentState,
    Raft,
    RaftConfig,
    ReadState,
    Ready,
    Write,
)
from tests.scenarios import formatting

TURNS_MAX = 1000
"""The limit after which a cluster that still has work is assumed to be looping."""

CORRUPTION = b"?"
"""The byte that marks a snapshot as corrupt. No command contains it."""


class PredictableRandom(Random):
    """Returns predictable values, so that a reader can work out every timeout."""

    def __init__(self, server: int) -> None:
        super().__init__(server)
        self.server = server

    def randrange(self, start: int, stop: int | None = None, step: int = 1) -> int:
        """Return the minimum timeout plus the server's ID."""
        assert stop is None or start + self.server * step < stop
        return start + self.server * step

    def getrandbits(self, _count: int, /) -> int:
        """Return the starting value for this server's ReadIndex IDs."""
        return 100 * self.server


@dataclass(slots=True)
class Server:
    """One server's persistent and volatile state."""

    number: int
    saved: PersistentState
    image: bytes = b""  # the durable state, applied up to saved.last_applied
    raft: Raft | None = None
    state: list[str] = field(default_factory=list)  # the commands applied
    writing: Write | None = None
    applying: list[CommittedEntries] = field(default_factory=list)
    reading: list[ReadState] = field(default_factory=list)
    staged: bytes = b""
    disk_paused: bool = False
    apply_paused: bool = False

    @property
    def running(self) -> Raft:
        """The Raft core. The server must not have crashed."""
        assert self.raft is not None, f"S{self.number} is down"
        return self.raft


class Cluster:
    """The servers and the messages in flight between them."""

    def __init__(self, config: RaftConfig, chunk_bytes: int) -> None:
        self.config = config
        self.chunk_bytes = chunk_bytes
        self.servers: dict[int, Server] = {}
        self.in_flight: list[Message] = []
        self.blocked: set[tuple[int, int]] = set()
        self.lines: list[str] = []
        self.history: dict[int, Entry] = {}  # the entry applied at each index

    def add(self, number: int, saved: PersistentState) -> None:
        """Add or replace a server with the given persistent state, and start it."""
        self.servers[number] = Server(number, saved)
        self.start(number)

    def start(self, number: int) -> None:
        """Start a server from its disk."""
        server = self.servers[number]
        server.state = server.image.decode().split()
        server.raft = core.start(0, number, self.config, PredictableRandom(number), server.saved)
        self.work(number)

    def crash(self, number: int) -> None:
        """Crash a server, keeping only its disk."""
        old = self.servers[number]
        self.servers[number] = Server(number, old.saved, old.image)

    def deliver(self, messages: Iterable[Message], *, together: bool = False) -> None:
        """Deliver messages. With `together`, servers call `ready` only after the last one."""
        waiting = list(messages)
        for message in waiting:
            server = self.servers[message.target]
            kind = type(message).__name__
            if server.raft is None:
                self.lines.append(f"S{message.target} is down, {kind} from S{message.source} lost")
                continue
            self.lines.append(f"S{message.target} receives {kind} from S{message.source}")
            core.step(server.raft, message)
            if not together:
                self.work(message.target)
        for number in sorted({message.target for message in waiting}) if together else ():
            self.work(number)

    def stabilize(self, numbers: set[int]) -> None:
        """Deliver all messages between these servers until there are no more."""
        for _ in range(TURNS_MAX):
            eligible = (m for m in self.in_flight if m.source in numbers and m.target in numbers)
            message = next(eligible, None)
            if message is None:
                return
            self.in_flight.remove(message)
            self.deliver([message])
        raise AssertionError("the cluster did not stabilize")

    def work(self, number: int) -> None:
        """Process a server's `Ready` until it has no work left."""
        server = self.servers[number]
        for _ in range(TURNS_MAX):
            if server.raft is None:
                return
            ready = core.ready(server.raft)
            if not any(astuple(ready)):
                return
            self._do(server, server.raft, ready)
        raise AssertionError(f"S{number} did not stabilize")

    def finish_write(self, server: Server) -> None:
        """Make the write in flight durable."""
        write, server.writing = server.writing, None
        assert write is not None, f"S{server.number} has no write in flight"
        if write.snapshot:
            server.image = server.staged
            server.state = server.image.decode().split()
        server.saved = after_write(server.saved, write)
        self._send(write.messages)
        core.persisted(server.running, write)

    def apply(self, server: Server) -> None:
        """Apply the committed entries that the core has returned."""
        for first, entries in map(astuple, server.applying):
            for index, entry in enumerate(entries, first):
                assert self.history.setdefault(index, entry) == entry, "divergence (§5.4.3)"
                server.state += [entry.payload.decode()] if entry.kind == COMMAND else []
            last = first + len(entries) - 1
            self._note(server, f"applies {formatting.format_entries(first, entries)}")
            core.applied(server.running, last)
        server.applying.clear()
        self._serve_reads(server)

    def save(self, server: Server) -> None:
        """Persist the state machine."""
        index = server.running.last_applied
        server.image = " ".join(server.state).encode()
        server.saved = server.saved._replace(last_applied=index)
        self._note(server, f"state saved at {index}")
        core.state_saved(server.running, index)

    def _do(self, server: Server, raft: Raft, ready: Ready) -> None:
        if ready.soft_state:
            self._note(server, formatting.format_soft_state(ready.soft_state))
        self._send(ready.messages)
        if ready.write:
            self._write(server, ready.write)
        for chunk in ready.chunks_received:
            self._stage(server, raft, chunk)
        for chunk in ready.chunks_to_send:
            self._send_chunk(server, raft, chunk)
        if ready.committed:
            server.applying.append(ready.committed)
        server.reading += ready.reads
        if not server.apply_paused:
            self.apply(server)

    def _send(self, messages: Iterable[Message]) -> None:
        for message in messages:
            lost = (message.source, message.target) in self.blocked
            arrow = "-x" if lost else "->"
            text = formatting.format_message(message)
            self.lines.append(f"S{message.source} {arrow} S{message.target} {text}")
            if not lost and message.target in self.servers:
                self.in_flight.append(message)

    def _write(self, server: Server, write: Write) -> None:
        action = "starts writing" if server.disk_paused else "writes"
        self._note(server, f"{action} {formatting.format_write(write, server.saved)}")
        server.writing = write
        if not server.disk_paused:
            self.finish_write(server)

    def _stage(self, server: Server, raft: Raft, chunk: InstallSnapshot) -> None:
        server.staged = (server.staged if chunk.offset else b"") + chunk.data
        index = chunk.last_included_index
        self._note(server, f"stages {index}: {server.staged.decode()!r}")
        if chunk.done and CORRUPTION in server.staged:
            self._note(server, f"finds snapshot {index} corrupt")
            core.snapshot_refused(raft, chunk.source, index)
        else:
            core.snapshot_staged(raft, chunk.source, index, len(server.staged))

    def _send_chunk(self, server: Server, raft: Raft, chunk: InstallSnapshot) -> None:
        if chunk.last_included_index != server.saved.last_applied:
            self._note(server, f"no longer has snapshot {chunk.last_included_index}")
            core.snapshot_failed(raft, chunk.target)
            return
        end = chunk.offset + self.chunk_bytes
        data, done = server.image[chunk.offset : end], end >= len(server.image)
        filled = chunk._replace(data=data, done=done)
        self._send([filled])
        core.snapshot_sent(raft, filled)

    def _serve_reads(self, server: Server) -> None:
        applied = server.running.last_applied
        for read in list(server.reading):
            if read.read_index is None:
                self._note(server, f"fails read {read.context}")
            elif read.read_index <= applied:
                self._note(server, f"serves read {read.context}, read index {read.read_index}")
            else:
                continue
            server.reading.remove(read)

    def _note(self, server: Server, event: str) -> None:
        self.lines.append(f"S{server.number} {event}")


def after_write(saved: PersistentState, write: Write) -> PersistentState:
    """Return the persistent state after a write, following the contract of `Write`."""
    _, base, entries, last_applied = saved
    if write.snapshot:
        base, entries, last_applied = write.snapshot, (), write.snapshot.last_included_index
    kept = max(0, write.first_index - base.last_included_index - 1)
    entries = entries[:kept] + write.entries
    if write.base:
        entries = entries[write.base.last_included_index - base.last_included_index :]
        base = write.base
    return PersistentState(write.hard_state, base, entries, last_applied)


def initial_state(membership: Membership, terms: tuple[int, ...] = ()) -> PersistentState:
    """Return a new server's disk, with entries named a, b, c... in the given terms."""
    entries = tuple(
        Entry(term, COMMAND, name.encode())
        for term, name in zip(terms, ascii_lowercase, strict=False)
    )
    return PersistentState(HardState(0, 0, 0), Snapshot(0, 0, membership), entries, 0)
