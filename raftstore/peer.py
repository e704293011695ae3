"""The driver between a Raft core and its node: messages of other actors in, their duties out.

Real and simulated nodes share it, so both keep the promises that core.py asks of a driver: one
write at a time, its messages only when it is durable, a snapshot's state before its log.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from ..messages.client import ErrorCode
from ..messages.hello import node_of
from ..messages.local import (
    Applied,
    ChunkRead,
    ChunkStaged,
    Committed,
    DesiredMembers,
    DiskSpace,
    InstallState,
    LogStatus,
    LogStatusRequest,
    LogWritten,
    ProposalRefused,
    Propose,
    Proposed,
    ReadChunk,
    ReadIndexRequest,
    ReadIndexResponse,
    RoleChanged,
    SnapshotUnavailable,
    StageChunk,
    StagingFailed,
    StateInstalled,
    StateSaved,
    ToRaft,
    ToServer,
    TransferLeadership,
    WriteLog,
)
from ..messages.peer import (
    NOBODY,
    SYSTEM_REGION,
    PeerAddress,
    PeerMessage,
    ServerMessage,
    StateHashReply,
    StateHashRequest,
    SupportedLevel,
)
from ..raft import core, transfer
from ..raft.state.record import (
    LEADER,
    ProposedAt,
    Raft,
    Ready,
    Refusal,
    Role,
    RoleChangeCause,
    RoleChangeReason,
    Write,
)
from .addresses import Addresses
from .counters import RaftCounters
from .delayed_sends import DelayedSends
from .idle import idle_ticks
from .reconcile import admit, dismiss
from .senders import Senders

FULL_TRAILING_BYTES = 262_144
"""What a full disk keeps of the flushed log. This node may lead next, and a follower that lacks a
few entries needs them: if its disk is full too, it cannot take a snapshot."""

ERROR_CODES = {
    Refusal.OVERLOADED: ErrorCode.OVERLOADED,
    Refusal.TOO_LARGE: ErrorCode.TOO_LARGE,
    Refusal.TRANSFERRING: ErrorCode.OVERLOADED,  # a transfer is brief, so the client should retry
}
"""The error code for each reason to refuse a proposal. All other reasons map to NOT_LEADER."""

DISMISS_TICKS = 10
"""The time between two attempts to remove a server: the last removal may not be committed yet."""


class DriverTurn(NamedTuple):
    """What one turn of the loop sends: to other servers, the KVServer and the LogWriter."""

    to_peers: list[PeerMessage]
    to_server: list[ToServer]
    to_writer: list[WriteLog]


class Driver:
    """One group's Raft among the actors of its node."""

    def __init__(self, raft: Raft, tick_ms: int = 10) -> None:
        self.raft = raft
        self._tick_ms = tick_ms  # only to tell people how long something took
        self._handover_reason = ""
        self.counters = RaftCounters()
        self.senders = Senders(raft)
        self.addresses = Addresses(raft)
        self._space = DiskSpace(has_space=True)
        self._log_trailing_bytes = raft.config.log_trailing_bytes
        self._has_ticked = False
        self._added: set[int] = set()  # nodes that an operator has added,
        self._learners: set[int] = set()  # those of them that shall not vote,
        self._removed: set[int] = set()  # and nodes that an operator has removed
        self._delayed_sends = DelayedSends()
        self._turn = DriverTurn([], [], [])

    def on_peer(self, message: PeerMessage) -> None:
        """Receive a message of another server of this group; some are for the KVServer."""
        if not self.senders.hear(message.source):
            return
        if isinstance(message, ServerMessage):
            self._turn.to_server.append(message)
        elif isinstance(message, PeerAddress):
            self.addresses.on_announcement(message)
        else:
            core.step(self.raft, message)

    def on_newcomer(self, server: int) -> None:
        """A server that is no member would like to be one; only a leader can do anything."""
        node = node_of(server)
        if self._may_change_members and node not in self._removed:
            is_added, votes = node in self._added, node not in self._learners
            admit(self.raft, server, self.senders.silent(), is_added=is_added, votes=votes)

    def tick(self) -> None:
        """One unit of time has passed."""
        core.tick(self.raft)
        self.senders.tick()
        self._has_ticked = True
        is_time = self._removed and self.raft.clock % DISMISS_TICKS == 0
        if is_time and self._may_change_members:
            dismiss(self.raft, self._removed)

    @property
    def would_campaign(self) -> bool:
        """Whether the next tick ends the election timeout."""
        raft = self.raft
        return raft.role is not Role.LEADER and raft.election_elapsed + 1 >= raft.election_timeout

    @property
    def _may_change_members(self) -> bool:
        """Whether this node leads, and knows what operators wanted before its term.

        A new leader's state may lag behind its log. It would remove a node that was removed once,
        and has been added again since.
        """
        raft = self.raft
        is_leader = raft.role is Role.LEADER
        return is_leader and raft.log.term_at(raft.last_applied) == raft.current_term

    def on_local(self, message: ToRaft) -> None:
        """Receive a message of another actor of this node."""
        HANDLERS[type(message)](self, message)

    def idle_ticks(self) -> int:
        """How many of the next ticks may be handed in together, if no message arrives before."""
        return idle_ticks(self.raft)

    def turn(self) -> DriverTurn:
        """Everything to send now; call it after all waiting messages and ticks were handed in."""
        self._perform(core.ready(self.raft))
        to_peers, to_server, to_writer = self._turn
        self._turn = DriverTurn([], [], [])
        leaving = self._delayed_sends.release(self.raft, to_peers, has_ticked=self._has_ticked)
        self._has_ticked = False
        return DriverTurn(leaving, to_server, to_writer)

    def _perform(self, duties: Ready) -> None:
        soft_state, messages, write, received, wanted, committed, reads = duties
        to_peers, to_server, to_writer = self._turn
        if soft_state is not None:
            role, leader_id, term, because = soft_state
            to_server.append(
                RoleChanged(SYSTEM_REGION, role.value, leader_id, term, self._why(because))
            )
        to_peers += messages
        if write is not None and write.snapshot is not None:
            to_server.append(
                InstallState(SYSTEM_REGION, write.snapshot)
            )  # on_state_installed() writes the log
        elif write is not None:
            to_writer.append(_write_log(write))
        for chunk in received:
            self.counters.on_chunk(len(chunk.data))
            to_server.append(StageChunk(SYSTEM_REGION, chunk))
        to_server += [ReadChunk(SYSTEM_REGION, chunk) for chunk in wanted]
        if committed is not None:
            to_server.append(Committed(SYSTEM_REGION, *committed))
        to_server += [
            ReadIndexResponse(SYSTEM_REGION, context, read_index) for context, read_index in reads
        ]

    def _why(self, because: RoleChangeReason | None) -> str:
        """Why the role changed, as a sentence; empty if this server only followed another one."""
        if because is None:
            return ""
        cause, ticks, server = because
        sentence = cause.value.format(ms=ticks * self._tick_ms, node=node_of(server))
        is_asked = cause is RoleChangeCause.TRANSFERRED and self._handover_reason
        return f"{sentence}: {self._handover_reason}" if is_asked else sentence

    def on_propose(self, message: Propose) -> None:
        """Append the command to the log, or say why not."""
        space = self._space
        if not (space.has_space or (message.fits_reserve and space.has_space_for_deletions)):
            self._turn.to_server.append(
                ProposalRefused(SYSTEM_REGION, message.number, ErrorCode.DISK_FULL)
            )
            return
        outcome = core.propose(self.raft, (message.payload,))
        if isinstance(outcome, ProposedAt):
            answer = Proposed(SYSTEM_REGION, message.number, outcome.term, outcome.first_index)
            self._turn.to_server.append(answer)
        else:
            self._turn.to_server.append(
                ProposalRefused(
                    SYSTEM_REGION, message.number, ERROR_CODES.get(outcome, ErrorCode.NOT_LEADER)
                )
            )

    def on_ask_read(self, message: ReadIndexRequest) -> None:
        """Ask for a read index; a refused read gets None at once, and the KVServer asks again."""
        if core.read(self.raft, message.context, lease=message.lease):
            self._turn.to_server.append(ReadIndexResponse(SYSTEM_REGION, message.context, None))

    def on_ask_marks(self, _: LogStatusRequest) -> None:
        """Report commit index, last index and truncated index, and the counters.

        The leader also reports how many entries of its log each other node does not have yet.
        """
        raft, log = self.raft, self.raft.log
        marks = (raft.commit_index, log.last_index, log.truncated_index)
        behind = tuple(
            (f"behind_{node_of(server)}", max(0, log.last_index - progress.match_index))
            for server, progress in raft.progress.items()
            if raft.role is LEADER and server != raft.server_id
        )
        self._turn.to_server.append(
            LogStatus(SYSTEM_REGION, *marks, (*self.counters.counted(), *behind))
        )

    def on_handover(self, message: TransferLeadership) -> None:
        """Transfer leadership to the target, or to the best successor if none is named."""
        self._handover_reason = message.reason
        voters = {node_of(server): server for server in self.raft.membership.voters}
        target = voters.get(node_of(message.target)) or transfer.best_successor(self.raft)
        if target != NOBODY:
            core.transfer_leader(self.raft, target)

    def on_wanted(self, message: DesiredMembers) -> None:
        """The members that an operator wants."""
        self.addresses.on_wanted(message)
        self._added = {node for node, _ in message.endpoints}
        self._learners = set(message.learners)
        self._removed = set(message.removed)

    def on_chunk_read(self, message: ChunkRead) -> None:
        """The chunk is complete: send it."""
        self._turn.to_peers.append(message.chunk)
        core.snapshot_sent(self.raft, *message[1:])

    def on_state_installed(self, _: StateInstalled) -> None:
        """Write the log that starts after the snapshot: any earlier, a crash would lose state."""
        write = self.raft.writing
        assert write is not None and write.snapshot is not None
        self._turn.to_writer.append(_write_log(write))

    def on_state_saved(self, message: StateSaved) -> None:
        """A saved state was applied before, even if Applied arrives only after this message."""
        core.applied(self.raft, message.saved_index)
        core.state_saved(self.raft, message.saved_index)

    def on_written(self, message: LogWritten) -> None:
        """The write is durable: its messages may leave, and Raft may count it."""
        write = self.raft.writing
        assert write is not None and write.number == message.number
        self._turn.to_peers.extend(write.messages)
        core.persisted(self.raft, write)

    def on_server_message(self, message: ServerMessage) -> None:
        """Pass a message of the KVServer on to the KVServer of another node."""
        self._turn.to_peers.append(message._replace(group=self.raft.group))

    def on_space(self, message: DiskSpace) -> None:
        """A full disk takes only what makes room; replication, votes and heartbeats go on (O1)."""
        self._space = message
        trailing = self._log_trailing_bytes
        if not message.has_space:
            trailing = min(trailing, FULL_TRAILING_BYTES)
        self.raft.config = self.raft.config._replace(log_trailing_bytes=trailing)
        self._turn.to_server.append(message)


def _write_log(write: Write) -> WriteLog:
    return WriteLog(
        SYSTEM_REGION, *write[:-1]
    )  # all but its messages: they leave when it is durable


HANDLERS: dict[type, Callable[[Driver, Any], None]] = {
    Propose: Driver.on_propose,
    ReadIndexRequest: Driver.on_ask_read,
    LogStatusRequest: Driver.on_ask_marks,
    TransferLeadership: Driver.on_handover,
    DesiredMembers: Driver.on_wanted,
    ChunkRead: Driver.on_chunk_read,
    StateInstalled: Driver.on_state_installed,
    LogWritten: Driver.on_written,
    DiskSpace: Driver.on_space,
    StateHashRequest: Driver.on_server_message,
    StateHashReply: Driver.on_server_message,
    SupportedLevel: Driver.on_server_message,
    Applied: lambda driver, message: core.applied(driver.raft, message.applied_index),
    StateSaved: Driver.on_state_saved,
    SnapshotUnavailable: lambda driver, message: core.snapshot_failed(driver.raft, message.peer),
    ChunkStaged: lambda driver, message: core.snapshot_staged(driver.raft, *message[1:]),
    StagingFailed: lambda driver, message: core.snapshot_refused(driver.raft, *message[1:]),
}
