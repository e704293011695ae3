"""The servers of a scenario: their disks, their states, and the network between them.

The cluster follows the driver's contract (raft/core.py) and records all events in `lines`. Nothing
is random: a message stays in flight until it is delivered or dropped, server N campaigns
election_ticks_min + N ticks after it last heard from a leader, and its read ids start at 100 * N.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from random import Random
from string import ascii_lowercase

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
from tests.scenarios import wording

TURNS_MAX = 1000
"""A cluster that still has work after so many turns has an endless loop."""

DAMAGE = b"?"
"""What a damaged byte of a snapshot looks like; commands do not contain it."""


class Settled(Random):
    """Fixed numbers instead of random ones, so a reader can predict every timeout."""

    def __init__(self, server: int) -> None:
        super().__init__(server)
        self.server = server

    def randrange(self, start: int, stop: int | None = None, step: int = 1) -> int:
        """The shortest timeout and as many ticks as the server's id."""
        assert stop is None or start + self.server * step < stop
        return start + self.server * step

    def getrandbits(self, _count: int, /) -> int:
        """The first id of this server's ReadIndex requests."""
        return 100 * self.server


@dataclass(slots=True)
class Server:
    """One server: its disk, and all that a crash loses."""

    number: int
    saved: PersistentState
    image: bytes = b""  # the durable state, applied up to saved.last_applied
    raft: Raft | None = None
    state: list[str] = field(default_factory=list)  # the commands applied
    writing: Write | None = None
    applying: list[CommittedEntries] = field(default_factory=list)
    reading: list[ReadState] = field(default_factory=list)
    staged: bytes = b""
    disk_held: bool = False
    apply_held: bool = False

    @property
    def running(self) -> Raft:
        """The core of a server that has not crashed."""
        assert self.raft is not None, f"S{self.number} is down"
        return self.raft


class Cluster:
    """All servers, and all messages in flight."""

    def __init__(self, config: RaftConfig, chunk_bytes: int) -> None:
        self.config = config
        self.chunk_bytes = chunk_bytes
        self.servers: dict[int, Server] = {}
        self.flight: list[Message] = []
        self.cuts: set[tuple[int, int]] = set()
        self.lines: list[str] = []
        self.history: dict[int, Entry] = {}  # by index: the entry that servers have applied

    def place(self, number: int, saved: PersistentState) -> None:
        """Start a server with this disk."""
        self.servers[number] = Server(number, saved)
        self.start(number)

    def start(self, number: int) -> None:
        """Start a server from its disk."""
        server = self.servers[number]
        server.state = server.image.decode().split()
        server.raft = core.start(0, number, self.config, Settled(number), server.saved)
        self.work(number)

    def crash(self, number: int) -> None:
        """Crash a server: only its disk is left."""
        old = self.servers[number]
        self.servers[number] = Server(number, old.saved, old.image)

    def deliver(self, messages: Iterable[Message], *, together: bool = False) -> None:
        """Deliver messages; together: servers do their duties only after all of them."""
        waiting = list(messages)
        for message in waiting:
            server = self.servers[message.target]
            kind = type(message).__name__
            if server.raft is None:
                self.lines.append(f"S{message.target} is down, {kind} from S{message.source} lost")
                continue
            self.lines.append(f"S{message.target} hears {kind} from S{message.source}")
            core.step(server.raft, message)
            if not together:
                self.work(message.target)
        for number in sorted({message.target for message in waiting}) if together else ():
            self.work(number)

    def stabilize(self, numbers: set[int]) -> None:
        """Deliver all messages between these servers until there are no more."""
        for _ in range(TURNS_MAX):
            among = (m for m in self.flight if m.source in numbers and m.target in numbers)
            message = next(among, None)
            if message is None:
                return
            self.flight.remove(message)
            self.deliver([message])
        raise AssertionError("the cluster does not come to rest")

    def work(self, number: int) -> None:
        """Do a server's duties until there are none."""
        server = self.servers[number]
        for _ in range(TURNS_MAX):
            if server.raft is None:
                return
            duties = core.ready(server.raft)
            if not any(duties):
                return
            self._do(server, server.raft, duties)
        raise AssertionError(f"S{number} does not come to rest")

    def finish_write(self, server: Server) -> None:
        """Make the write in flight durable."""
        write, server.writing = server.writing, None
        assert write is not None, f"S{server.number} has no write under way"
        if write.snapshot:
            server.image = server.staged
            server.state = server.image.decode().split()
        server.saved = written(server.saved, write)
        self._send(write.messages)
        core.persisted(server.running, write)

    def apply(self, server: Server) -> None:
        """Apply all committed entries that the core handed out."""
        for first, entries in server.applying:
            for index, entry in enumerate(entries, first):
                assert self.history.setdefault(index, entry) == entry, "two states (§5.4.3)"
                server.state += [entry.payload.decode()] if entry.kind == COMMAND else []
            last = first + len(entries) - 1
            self._note(server, f"applies {wording.of_entries(first, entries)}")
            core.applied(server.running, last)
        server.applying.clear()
        self._answer_reads(server)

    def save(self, server: Server) -> None:
        """Make the present state durable."""
        index = server.running.last_applied
        server.image = " ".join(server.state).encode()
        server.saved = server.saved._replace(last_applied=index)
        self._note(server, f"state saved at {index}")
        core.state_saved(server.running, index)

    def _do(self, server: Server, raft: Raft, duties: Ready) -> None:
        if duties.soft_state:
            self._note(server, wording.of_soft_state(duties.soft_state))
        self._send(duties.messages)
        if duties.write:
            self._write(server, duties.write)
        for chunk in duties.chunks_received:
            self._stage(server, raft, chunk)
        for chunk in duties.chunks_to_send:
            self._send_chunk(server, raft, chunk)
        if duties.committed:
            server.applying.append(duties.committed)
        server.reading += duties.reads
        if not server.apply_held:
            self.apply(server)

    def _send(self, messages: Iterable[Message]) -> None:
        for message in messages:
            lost = (message.source, message.target) in self.cuts
            arrow = "-x" if lost else "->"
            said = wording.of_message(message)
            self.lines.append(f"S{message.source} {arrow} S{message.target} {said}")
            if not lost and message.target in self.servers:
                self.flight.append(message)

    def _write(self, server: Server, write: Write) -> None:
        verb = "begins to write" if server.disk_held else "writes"
        self._note(server, f"{verb} {wording.of_write(write, server.saved)}")
        server.writing = write
        if not server.disk_held:
            self.finish_write(server)

    def _stage(self, server: Server, raft: Raft, chunk: InstallSnapshot) -> None:
        server.staged = (server.staged if chunk.offset else b"") + chunk.data
        index = chunk.last_included_index
        self._note(server, f"stages {index}: {server.staged.decode()!r}")
        if chunk.done and DAMAGE in server.staged:
            self._note(server, f"finds snapshot {index} damaged")
            core.snapshot_refused(raft, chunk.source, index)
        else:
            core.snapshot_staged(raft, chunk.source, index, len(server.staged))

    def _send_chunk(self, server: Server, raft: Raft, chunk: InstallSnapshot) -> None:
        if chunk.last_included_index != server.saved.last_applied:
            self._note(server, f"has no snapshot {chunk.last_included_index} any more")
            core.snapshot_failed(raft, chunk.target)
            return
        end = chunk.offset + self.chunk_bytes
        data, done = server.image[chunk.offset : end], end >= len(server.image)
        filled = chunk._replace(data=data, done=done)
        self._send([filled])
        core.snapshot_sent(raft, filled)

    def _answer_reads(self, server: Server) -> None:
        applied = server.running.last_applied
        for read in list(server.reading):
            if read.read_index is None:
                self._note(server, f"gives up read {read.context}")
            elif read.read_index <= applied:
                self._note(server, f"answers read {read.context}, read index {read.read_index}")
            else:
                continue
            server.reading.remove(read)

    def _note(self, server: Server, what: str) -> None:
        self.lines.append(f"S{server.number} {what}")


def written(saved: PersistentState, write: Write) -> PersistentState:
    """The disk after a write; see the contract of Write."""
    _, base, entries, last_applied = saved
    if write.snapshot:
        base, entries, last_applied = write.snapshot, (), write.snapshot.last_included_index
    kept = max(0, write.first_index - base.last_included_index - 1)
    entries = entries[:kept] + write.entries
    if write.base:
        entries = entries[write.base.last_included_index - base.last_included_index :]
        base = write.base
    return PersistentState(write.hard_state, base, entries, last_applied)


def born(membership: Membership, terms: tuple[int, ...] = ()) -> PersistentState:
    """The disk of a new server, with entries of these terms, named a, b, c and so on."""
    entries = tuple(
        Entry(term, COMMAND, name.encode())
        for term, name in zip(terms, ascii_lowercase, strict=False)
    )
    return PersistentState(HardState(0, 0, 0), Snapshot(0, 0, membership), entries, 0)
