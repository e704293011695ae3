"""A network of servers in one process: nothing is late, lost or random unless a test says so.

A Server is a core with a driver that does every duty at once; its state is the bytes of all applied
commands. A Network delivers the messages of its servers until there are no more.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Concatenate, ParamSpec, TypeVar

from kvorum.messages.peer import (
    COMMAND,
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
"""Raft as in the extended paper, without the additions of the thesis."""

OMITTED = {"entries": (), "membership": Membership(), "data": b""}
"""Defaults of the fields that a test does not name; all others are 0."""

Kind = TypeVar("Kind")
Answer = TypeVar("Answer")
Event = ParamSpec("Event")


def commands(*terms: int) -> tuple[Entry, ...]:
    """Commands of these terms; each adds the digits of its term to the state."""
    return tuple(Entry(term, COMMAND, b"%d" % term) for term in terms)


@dataclass
class Disk:
    """What a crash leaves: the log, and the last saved state."""

    hard_state: HardState
    base: Snapshot
    entries: list[Entry]
    state: bytes = b""
    state_index: int = 0

    def do(self, write: Write, staged: bytes) -> None:
        """Make a write durable; see the contract of Write."""
        if write.snapshot:
            self.base, self.entries = write.snapshot, []
            self.state, self.state_index = staged, write.snapshot.last_included_index
        self.entries[write.first_index - self.base.last_included_index - 1 :] = write.entries
        if write.base:
            del self.entries[: write.base.last_included_index - self.base.last_included_index]
            self.base = write.base
        self.hard_state = write.hard_state


class Server:
    """One server with a driver; with disk_held, a write lasts until finish_write()."""

    disk_held = False
    chunk_bytes = 1_000
    staged_is_sound = True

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
        """A server that finds commands of these terms in its log."""
        self.server_id = server_id
        self.config = config
        hard_state = HardState(max([term, *log]), voted_for, commit)
        birth = Snapshot(0, 0, Membership(voters=voters, learners=learners))
        self.disk = Disk(hard_state, birth, list(commands(*log)))
        self.outbox: list[Message] = []
        self.said: list[object] = []
        self.reads: list[ReadState] = []
        self.lives = 0
        self.restart()

    def restart(self) -> None:
        """Crash, and start again from the disk."""
        self.lives += 1
        self.writing: Write | None = None
        self.staged = b""
        self.state = self.disk.state
        disk, random = self.disk, Random(100 * self.server_id + self.lives)
        saved = PersistentState(disk.hard_state, disk.base, tuple(disk.entries), disk.state_index)
        self.raft = core.start(0, self.server_id, self.config, random, saved)
        self._work()

    def do(
        self,
        event: Callable[Concatenate[Raft, Event], Answer],
        *arguments: Event.args,
        **named: Event.kwargs,
    ) -> Answer:
        """Call a function of the core, then do the duties that follow."""
        answer = event(self.raft, *arguments, **named)
        self._work()
        return answer

    def hear(self, kind: type[Message], source: int, **fields: object) -> None:
        """Receive a message of this server's term, unless another is named."""
        head = {"source": source, "target": self.server_id, "term": self.raft.current_term}
        values = {**head, **fields}
        assert values.keys() <= set(kind._fields)
        self.do(core.step, kind._make(values.get(at, OMITTED.get(at, 0)) for at in kind._fields))

    def tick(self, ticks: int = 1) -> None:
        """Let ticks pass."""
        for _ in range(ticks):
            self.do(core.tick)

    def lead(self) -> "Server":
        """Win an election with all votes, and forget the messages of it."""
        while self.raft.config.lease_reads and self.raft.clock < self.raft.no_vote_before:
            self.tick()  # another leader might hold a lease
        if self.raft.role is Role.FOLLOWER:
            self.do(campaign)
        for reply in (PreVoteReply, RequestVoteReply):
            for voter in sorted(self.raft.membership.servers() - {self.server_id}):
                self.hear(reply, voter, vote_granted=True)
        assert self.raft.role is Role.LEADER
        self.said.clear()
        return self

    def acknowledged(self, *followers: int, index: int = 0) -> "Server":
        """Receive acknowledgements of this leader's whole log, or up to index."""
        for follower in followers:
            match_index = index or self.raft.log.last_index
            self.hear(AppendEntriesReply, follower, success=True, match_index=match_index)
        return self

    def confirmed(self, *followers: int, read_round: int = 0) -> "Server":
        """Receive replies to the latest round of heartbeats, or to an earlier one."""
        for follower in followers:
            self.hear(HeartbeatReply, follower, read_round=read_round or self.raft.round_number)
        return self

    def sent(self, kind: type[Kind]) -> list[Kind]:
        """The messages of this kind among those sent since the last call."""
        said = [message for message in self.said if isinstance(message, kind)]
        self.said.clear()
        return said

    def save(self) -> None:
        """Make the applied state durable, so that the log before it can be compacted."""
        self.disk.state, self.disk.state_index = self.state, self.raft.last_applied
        self.do(core.state_saved, self.raft.last_applied)

    def finish_write(self) -> None:
        """End the write in flight: it is durable now."""
        write = self.writing
        assert write is not None
        self.writing = None
        self.disk.do(write, self.staged)
        if write.snapshot:
            self.state = self.staged
        self._leave(*write.messages)
        self.do(core.persisted, write)

    def terms(self) -> tuple[int, ...]:
        """The terms of the entries in this server's log."""
        log = self.raft.log
        entries = log.between(log.truncated_index + 1, log.last_index)
        return tuple(entry.term for entry in entries)

    def _work(self) -> None:
        while any(duties := core.ready(self.raft)):
            self._leave(*duties.messages)
            if duties.write:
                assert self.writing is None, "two writes in flight"
                self.writing = duties.write
            for chunk in duties.chunks_received:
                self._stage(chunk)
            for chunk in duties.chunks_to_send:
                self._send_chunk(chunk)
            if duties.committed:
                self.state += b"".join(
                    entry.payload for entry in duties.committed.entries if entry.kind == COMMAND
                )
                core.applied(self.raft, duties.committed.last_index)
            self.reads += duties.reads
            if self.writing and not self.disk_held:
                self.finish_write()

    def _leave(self, *messages: Message) -> None:
        self.outbox += messages
        self.said += messages

    def _stage(self, chunk: InstallSnapshot) -> None:
        self.staged = self.staged[: chunk.offset] + chunk.data
        if chunk.done and not self.staged_is_sound:
            core.snapshot_refused(self.raft, chunk.source, chunk.last_included_index)
        else:
            snapshot = (chunk.source, chunk.last_included_index)
            core.snapshot_staged(self.raft, *snapshot, len(self.staged))

    def _send_chunk(self, wanted: InstallSnapshot) -> None:
        if wanted.last_included_index != self.disk.state_index:
            core.snapshot_failed(self.raft, wanted.target)
            return
        end = wanted.offset + self.chunk_bytes
        done = end >= len(self.disk.state)
        chunk = wanted._replace(data=self.disk.state[wanted.offset : end], done=done)
        self._leave(chunk)
        core.snapshot_sent(self.raft, chunk)


class Network:
    """Servers that exchange messages, except across a partition."""

    def __init__(self, *servers: Server) -> None:
        self.servers = {server.server_id: server for server in servers}
        self.parts: tuple[set[int], ...] = ()

    def __iter__(self) -> Iterator[Server]:
        return iter(self.servers.values())

    def part(self, *parts: set[int]) -> None:
        """Partition the network into these parts; without parts: heal it."""
        self.parts = parts

    def deliver(self, until: Callable[[], bool] = lambda: False) -> None:
        """Deliver messages, and the replies to them, until the condition holds or none are left."""
        for _ in range(1_000):
            under_way = [message for server in self for message in server.outbox]
            if until() or not under_way:
                return
            for server in self:
                server.outbox.clear()
            for message in under_way:
                if self._passes(message):
                    self.servers[message.target].do(core.step, message)
        raise AssertionError("the servers never stop sending")

    def tick(self, ticks: int = 1) -> None:
        """Let ticks pass at all servers, and deliver messages after each."""
        for _ in range(ticks):
            for server in self:
                server.tick()
            self.deliver()

    def elect(self, server: Server) -> Server:
        """Let this server win an election."""
        server.do(campaign)
        self.deliver()
        assert server.raft.role is Role.LEADER
        return server

    def _passes(self, message: Message) -> bool:
        apart = any((message.source in part) != (message.target in part) for part in self.parts)
        return message.target in self.servers and not apart


def trio(config: RaftConfig = PAPER) -> Network:
    """Three servers with empty logs."""
    return Network(*(Server(server_id, config=config) for server_id in (1, 2, 3)))
