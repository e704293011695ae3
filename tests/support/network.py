"""A deterministic in-process Raft cluster for unit tests.

A `Server` is a Raft core with a synchronous driver. Its state machine is the concatenation of all
applied commands. A `Network` delivers messages between servers, without delay or loss unless a
test asks for them.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Concatenate

from msgspec.structs import astuple

from kvorum.messages.codec import encode_membership
from kvorum.messages.peer import (
    COMMAND,
    MEMBERSHIP,
    NOBODY,
    AppendEntriesReply,
    Entry,
    HardState,
    HeartbeatReply,
    InstallSnapshot,
    Membership,
    Message,
    PreVoteReply,
    RequestVoteReply,
    Snapshot,
)
from kvorum.raft import core
from kvorum.raft.election import campaign
from kvorum.raft.state.record import PersistentState, Raft, RaftConfig, ReadState, Role, Write

PAPER = RaftConfig(pre_vote=False, check_quorum=False)
"""Raft as described in the extended paper, without the thesis's extensions."""

FIELD_DEFAULTS = {"entries": (), "membership": Membership(), "data": b""}
"""Defaults for the message fields that a test omits. Any other field defaults to 0."""


def commands(*terms: int) -> tuple[Entry, ...]:
    """Return one command per term, each with the term's digits as its payload."""
    return tuple(Entry(term, COMMAND, b"%d" % term) for term in terms)


@dataclass
class Disk:
    """The state that survives a crash: the log and the last saved state machine."""

    hard_state: HardState
    base: Snapshot
    entries: list[Entry]
    state: bytes = b""
    state_index: int = 0

    def apply(self, write: Write, staged: bytes) -> None:
        """Persist a write, following the contract documented on `Write`."""
        if write.snapshot:
            self.base, self.entries = write.snapshot, []
            self.state, self.state_index = staged, write.snapshot.last_included_index
        self.entries[write.first_index - self.base.last_included_index - 1 :] = write.entries
        if write.base:
            del self.entries[: write.base.last_included_index - self.base.last_included_index]
            self.base = write.base
        self.hard_state = write.hard_state


class Server:
    """A Raft core and its driver.

    Attributes:
        disk_paused: If set, each write stays in flight until `finish_write` is called.
        chunk_bytes: The size of outgoing snapshot chunks.
        snapshot_is_valid: Whether an incoming snapshot passes verification.
    """

    disk_paused = False
    chunk_bytes = 1_000
    snapshot_is_valid = True

    def __init__(
        self,
        server_id: int,
        *,
        voters: tuple[int, ...] = (1, 2, 3),
        learners: tuple[int, ...] = (),
        log: Sequence[int] = (),
        term: int = 0,
        voted_for: int = NOBODY,
        commit: int = 0,
        config: RaftConfig = PAPER,
    ) -> None:
        """Start a server whose log holds one command for each term in `log`."""
        self.server_id = server_id
        self.config = config
        hard_state = HardState(max([term, *log]), voted_for, commit)
        base = Snapshot(0, 0, Membership(voters=voters, learners=learners))
        self.disk = Disk(hard_state, base, list(commands(*log)))
        self.outbox: list[Message] = []
        self.sent_messages: list[object] = []
        self.reads: list[ReadState] = []
        self.incarnation = 0
        self.restart()

    def restart(self) -> None:
        """Simulate a crash, and restart from the disk."""
        self.incarnation += 1
        self.writing: Write | None = None
        self.staged = b""
        self.state = self.disk.state
        disk, random = self.disk, Random(100 * self.server_id + self.incarnation)
        saved = PersistentState(disk.hard_state, disk.base, tuple(disk.entries), disk.state_index)
        self.raft = core.start(0, self.server_id, self.config, random, saved)
        self._process_ready()

    def call[**P, R](
        self,
        event: Callable[Concatenate[Raft, P], R],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> R:
        """Call a function of the core, process the resulting work, and return its result."""
        result = event(self.raft, *args, **kwargs)
        self._process_ready()
        return result

    def receive(self, kind: type[Message], source: int, **fields: object) -> None:
        """Deliver a message from `source`. Its term defaults to this server's current term."""
        header = {"source": source, "target": self.server_id, "term": self.raft.current_term}
        values = {**header, **fields}
        assert values.keys() <= set(kind._fields)
        self.call(
            core.step,
            kind._make(values.get(name, FIELD_DEFAULTS.get(name, 0)) for name in kind._fields),
        )

    def tick(self, ticks: int = 1) -> None:
        """Advance the clock."""
        for _ in range(ticks):
            self.call(core.tick)

    def lead(self) -> Server:
        """Win an election unanimously, and clear the record of sent messages."""
        while self.raft.config.lease_reads and self.raft.clock < self.raft.no_vote_before:
            self.tick()  # another leader might hold a lease
        if self.raft.role is Role.FOLLOWER:
            self.call(campaign)
        for reply in (PreVoteReply, RequestVoteReply):
            for voter in sorted(self.raft.membership.servers() - {self.server_id}):
                self.receive(reply, voter, vote_granted=True)
        assert self.raft.role is Role.LEADER
        self.sent_messages.clear()
        return self

    def acked_by(self, *followers: int, index: int = 0) -> Server:
        """Deliver acks from `followers` up to `index`, which defaults to the whole log."""
        for follower in followers:
            match_index = index or self.raft.log.last_index
            self.receive(AppendEntriesReply, follower, success=True, match_index=match_index)
        return self

    def confirmed_by(self, *followers: int, read_round: int = 0) -> Server:
        """Deliver heartbeat replies for `read_round`, which defaults to the latest round."""
        for follower in followers:
            self.receive(HeartbeatReply, follower, read_round=read_round or self.raft.round_number)
        return self

    def sent[M](self, kind: type[M]) -> list[M]:
        """Return the messages of one type sent since the previous call, and discard the rest."""
        messages = [message for message in self.sent_messages if isinstance(message, kind)]
        self.sent_messages.clear()
        return messages

    def save(self) -> None:
        """Make the applied state durable, so that the log before it can be compacted."""
        self.disk.state, self.disk.state_index = self.state, self.raft.last_applied
        self.call(core.state_saved, self.raft.last_applied)

    def finish_write(self) -> None:
        """Complete the write in flight."""
        write = self.writing
        assert write is not None
        self.writing = None
        self.disk.apply(write, self.staged)
        if write.snapshot:
            self.state = self.staged
        self._send(*write.messages)
        self.call(core.persisted, write)

    def terms(self) -> tuple[int, ...]:
        """Return the term of each entry in the log."""
        log = self.raft.log
        entries = log.between(log.truncated_index + 1, log.last_index)
        return tuple(entry.term for entry in entries)

    def _process_ready(self) -> None:
        while any(astuple(ready := core.ready(self.raft))):
            self._send(*ready.messages)
            if ready.write:
                assert self.writing is None, "two writes in flight"
                self.writing = ready.write
            for chunk in ready.chunks_received:
                self._stage(chunk)
            for chunk in ready.chunks_to_send:
                self._send_chunk(chunk)
            if ready.committed:
                self.state += b"".join(
                    entry.payload for entry in ready.committed.entries if entry.kind == COMMAND
                )
                committed = ready.committed
                core.applied(self.raft, committed.first_index + len(committed.entries) - 1)
            self.reads += ready.reads
            if self.writing and not self.disk_paused:
                self.finish_write()

    def _send(self, *messages: Message) -> None:
        self.outbox += messages
        self.sent_messages += messages

    def _stage(self, chunk: InstallSnapshot) -> None:
        self.staged = self.staged[: chunk.offset] + chunk.data
        if chunk.done and not self.snapshot_is_valid:
            core.snapshot_refused(self.raft, chunk.source, chunk.last_included_index)
        else:
            snapshot = (chunk.source, chunk.last_included_index)
            core.snapshot_staged(self.raft, *snapshot, len(self.staged))

    def _send_chunk(self, request: InstallSnapshot) -> None:
        if request.last_included_index != self.disk.state_index:
            core.snapshot_failed(self.raft, request.target)
            return
        end = request.offset + self.chunk_bytes
        done = end >= len(self.disk.state)
        chunk = request._replace(data=self.disk.state[request.offset : end], done=done)
        self._send(chunk)
        core.snapshot_sent(self.raft, chunk)


class Network:
    """Delivers messages between servers, except across a partition."""

    def __init__(self, *servers: Server) -> None:
        self.servers = {server.server_id: server for server in servers}
        self.partitions: tuple[set[int], ...] = ()

    def __iter__(self) -> Iterator[Server]:
        return iter(self.servers.values())

    def partition(self, *partitions: set[int]) -> None:
        """Isolate each set of servers from all servers outside it."""
        self.partitions = partitions

    def heal(self) -> None:
        """Remove all partitions."""
        self.partitions = ()

    def deliver(self, until: Callable[[], bool] = lambda: False) -> None:
        """Deliver messages, including replies, until `until()` is true or none are left."""
        for _ in range(1_000):
            in_flight = [message for server in self for message in server.outbox]
            if until() or not in_flight:
                return
            for server in self:
                server.outbox.clear()
            for message in in_flight:
                if self._is_deliverable(message):
                    self.servers[message.target].call(core.step, message)
        raise AssertionError("the servers never stop sending")

    def tick(self, ticks: int = 1) -> None:
        """Advance every server's clock, delivering messages after each tick."""
        for _ in range(ticks):
            for server in self:
                server.tick()
            self.deliver()

    def elect(self, server: Server) -> Server:
        """Make `server` campaign, assert that it wins, and return it."""
        server.call(campaign)
        self.deliver()
        assert server.raft.role is Role.LEADER
        return server

    def _is_deliverable(self, message: Message) -> bool:
        separated = any(
            (message.source in part) != (message.target in part) for part in self.partitions
        )
        return message.target in self.servers and not separated


def trio(config: RaftConfig = PAPER) -> Network:
    """Return a network of three servers with empty logs."""
    return Network(*(Server(server_id, config=config) for server_id in (1, 2, 3)))


def membership_entry(term: int, membership: Membership) -> Entry:
    return Entry(term, MEMBERSHIP, encode_membership(membership))
