"""Drives one region's Raft core: turns messages into Raft calls, and each `Ready` into messages.

The `Peer` fulfills the driver's side of the contract in raft/core.py. It keeps one log write in
flight at a time, and sends a write's messages only once the write is durable. It installs a
snapshot in the state machine before it resets the log.
"""

from collections.abc import Callable, Container
from itertools import pairwise
from typing import Any, NamedTuple

from ..messages.client import CounterList
from ..messages.errors import ErrorCode
from ..messages.hello import node_of
from ..messages.local import (
    Applied,
    ChunkRead,
    ChunkStaged,
    Committed,
    DesiredMembers,
    DesiredPeers,
    DiskSpace,
    InstallState,
    LogStatus,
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
from ..messages.payload import with_voters
from ..messages.peer import (
    NOBODY,
    SYSTEM_REGION,
    AppendEntriesReply,
    FullDisk,
    LimitWrites,
    Message,
    PeerMessage,
    RegionNotices,
    ServerMessage,
    StateChunk,
    StateHashReply,
    StateHashRequest,
    StoreMessage,
    StoreReport,
    SupportedLevel,
    TimeoutNow,
    ZoneReport,
)
from ..raft import core, timeouts, transfer
from ..raft.membership import has_unapplied_change
from ..raft.state.quorum import VoteResult, joint_vote_result
from ..raft.state.record import (
    LEADER,
    Delays,
    ProposedAt,
    Raft,
    Ready,
    Refusal,
    RoleChangeCause,
    RoleChangeReason,
    Write,
)
from .catalog_steering import CatalogSteering
from .catch_up import UPDATE_TICKS, CatchUps
from .delayed_sends import DelayedSends
from .health_check import HealthCheck, discount_full_disks
from .member_tracker import MemberTracker
from .open_snapshots import OpenSnapshots
from .reconcile import admit_server, remove_servers

FULL_DISK_REPORT_MS = 2_000
"""How long a follower counts as full after it has said so."""

FULL_DISK_TRAILING_BYTES = 262_144
"""How many bytes of already applied log entries a node keeps when its disk is full.

The node may become leader, and a lagging follower whose disk is also full has no space for a
snapshot. That follower can catch up only from the log.
"""

FULL_DISK_BEHIND_BYTES = 16_777_216
"""How many bytes of entries a leader with a nearly full disk keeps for a follower that lags.

A follower whose disk has hung still answers heartbeats, so its entries would fill the disk.
"""

REMOVE_TICKS = 10
"""The interval between attempts to remove a server from the Raft group.

An attempt is refused while an earlier membership change is uncommitted.
"""

ERROR_CODES = {
    Refusal.OVERLOADED: ErrorCode.OVERLOADED,
    Refusal.TOO_LARGE: ErrorCode.TOO_LARGE,
    Refusal.TRANSFERRING: ErrorCode.OVERLOADED,  # a transfer is brief, so the client should retry
}
"""The error code for each reason to refuse a proposal. All other reasons map to NOT_LEADER."""


class PeerTurn(NamedTuple):
    """What one Raft replica has to send after a turn, grouped by recipient."""

    to_peers: list[PeerMessage]
    to_server: list[ToServer]
    to_writer: list[WriteLog]


class Peer:
    """One region's replica on this node.

    Args:
        raft: The region's Raft core.
        tick_ms: The length of a tick. It is used only in log messages.

    Attributes:
        log_id: The ID under which the LogWriter stores this replica's log.
    """

    def __init__(self, raft: Raft, tick_ms: int) -> None:
        self.raft = raft
        self.region = raft.group
        self.log_id = SYSTEM_REGION if raft.group == SYSTEM_REGION else raft.server_id
        self.member_tracker = MemberTracker(raft)
        self._tick_ms = tick_ms
        self._transfer_reason = ""
        self._full_until: dict[int, int] = {}  # by follower, on the store's clock
        self._has_ticked = False
        self._missed_ticks = 0  # those beyond the election timeout, which delay the election
        self._desired = DesiredMembers(raft.group, (), ())
        self._steering = CatalogSteering(raft, self.member_tracker, self._transfer_to)
        self._delayed_sends = DelayedSends()
        self._snapshots = OpenSnapshots(raft)
        self._catch_ups = CatchUps(raft, self.member_tracker, tick_ms)
        self._catch_ups_due = 0  # in ticks
        self._is_disk_tight = False
        self._behind_bytes_max = raft.config.log_behind_bytes_max  # while the disk has space
        self._handover: TimeoutNow | None = None  # see `_is_early_handover`
        self._health_check: HealthCheck | None = None
        self._member_command_index = 0  # of the last membership command that this server appended
        self._output = PeerTurn([], [], [])

    @property
    def is_voter(self) -> bool:
        """Whether this server is a voter in the latest membership."""
        return self.raft.server_id in self.raft.membership.voters

    @property
    def would_campaign(self) -> bool:
        """Whether the next tick would start an election."""
        raft = self.raft
        if raft.role is LEADER:
            return False
        return raft.election_elapsed + 1 >= timeouts.election_timeout(raft)

    def postpones_tick(self, *, has_read_messages: bool) -> bool:
        """Return whether to skip this tick, so that a process pause does not cause an election.

        Call it once per tick. After a pause, overdue ticks arrive in a burst, before the node has
        read the leader's heartbeats. A tick that would start an election is therefore skipped until
        `has_read_messages` is True, meaning that the node has handled its queued messages. The
        election is then delayed by about as many ticks as were skipped, at most one heartbeat
        interval.
        """
        if not self.would_campaign:
            self._missed_ticks = 0
        elif has_read_messages:
            self._missed_ticks = max(0, self._missed_ticks - 1)
        else:
            self._missed_ticks = min(self._missed_ticks + 1, self.raft.config.heartbeat_ticks)
        return self._missed_ticks > 0

    def tick(self) -> None:
        """Advance time by one tick."""
        core.tick(self.raft)
        self.member_tracker.tick()
        self._has_ticked = True
        removed = self._desired.removed
        if removed and self.raft.clock % REMOVE_TICKS == 0 and self._may_change_members():
            remove_servers(self.raft, removed)
        self._steering.tick(self._may_change_members)
        if self.raft.clock >= self._catch_ups_due:
            self._update_catch_ups()

    def _update_catch_ups(self) -> None:
        self._catch_ups_due = self.raft.clock + UPDATE_TICKS
        messages = self._catch_ups.update(is_disk_tight=self._is_disk_tight)
        self._output.to_server.extend(messages)

    def set_delays(self, delays: Delays, slower_nodes: Container[int]) -> None:
        """Adapt the timeouts, and keep leadership away from much slower or lower-ranking nodes."""
        core.set_delays(self.raft, delays)
        self._steering.avoid(slower_nodes)

    def suspend(self) -> None:
        """Prepare for a pause in `tick` calls, during which a follower could fail unnoticed."""
        core.suspend(self.raft)
        self.member_tracker.assume_silent()

    def campaign_early(self) -> None:
        """Try to become a new region's first leader, without waiting for an election timeout."""
        self._steering.campaign_early()

    def is_settled(self, live_nodes: Container[int]) -> bool:
        """Return whether no follower is catching up, and the group matches the catalog."""
        if self._catch_ups.percent is not None:
            return False  # a suspended region would keep reporting it
        if self._snapshots.transfers:
            return False  # a suspended region would never give up on a follower
        return self._steering.is_settled(live_nodes)

    def on_remote(self, message: PeerMessage) -> None:
        """Handle a message from another replica, unless its sender is not a member."""
        if not self.member_tracker.admit(message.source):
            return
        if isinstance(message, ServerMessage):
            self._output.to_server.append(message)
        elif type(message) is TimeoutNow and self._is_early_handover(message):
            self._handover = message
        else:
            assert not isinstance(message, StoreMessage), "these are for the store"
            core.step(self.raft, message)

    def _is_early_handover(self, message: TimeoutNow) -> bool:
        """Return whether a removed leader hands over before this replica has applied the removal.

        Raft would ignore the message, and writes would pause for an election timeout.
        """
        return message.source not in self.raft.membership.voters and has_unapplied_change(self.raft)

    def on_full_disk(self, message: FullDisk, now_ms: int) -> None:
        """Pass on a follower's report if the responsive voters with space are not a quorum."""
        membership = self.raft.membership
        if message.source in membership.servers():
            self._full_until = {key: end for key, end in self._full_until.items() if end > now_ms}
            self._full_until[message.source] = now_ms + FULL_DISK_REPORT_MS
            unable = self._full_until.keys() | self.member_tracker.silent()
            votes = dict.fromkeys(unable, False)
            if joint_vote_result(membership.voters, membership.outgoing, votes) is VoteResult.LOST:
                self._output.to_server.append(message)

    def full_followers(self, now_ms: int) -> set[int]:
        """Return the followers that have recently reported a full disk."""
        return {server for server, until_ms in self._full_until.items() if until_ms > now_ms}

    def on_local(self, message: ToRaft) -> None:
        """Handle a message from another thread of this node. Proposals go to `propose` instead."""
        _HANDLERS[type(message)](self, message)

    def propose(self, message: Propose, space: DiskSpace, full_nodes: Container[int] = ()) -> None:
        """Propose a log entry, and report its index or the refusal to the request-serving thread.

        A membership change is delayed until the leader has checked which voters are healthy. Later
        proposals queue behind it, to preserve their order. The change must not make the quorum
        depend on `full_nodes`.
        """
        region, number, _, fits_reserve, changes_members, _ = message
        if not (space.has_space or (fits_reserve and space.has_space_for_deletions)):
            self._output.to_server.append(ProposalRefused(region, number, ErrorCode.DISK_FULL))
        elif self._health_check is not None or changes_members:
            if self._health_check is None:
                self._health_check = HealthCheck(self.raft, self.member_tracker, message.payload)
            self._health_check.proposals.append((message, full_nodes))
        else:
            self._report(number, core.propose(self.raft, (message.payload,)))

    def _finish_health_check(self, check: HealthCheck) -> None:
        if (voters := check.result()) is None:
            return
        self._health_check = None
        for proposal, full_nodes in check.proposals:
            if isinstance(voters, Refusal):
                self._report(proposal.number, voters)
                continue
            data = proposal.payload
            if proposal.changes_members:
                data = with_voters(data, discount_full_disks(voters, full_nodes))
            self._report(proposal.number, core.propose(self.raft, (data,)))
        self._member_command_index = self.raft.log.last_index

    def _report(self, number: int, outcome: ProposedAt | Refusal) -> None:
        region, respond = self.region, self._output.to_server.append
        if isinstance(outcome, ProposedAt):
            respond(Proposed(region, number, outcome.term, outcome.first_index))
        else:
            respond(ProposalRefused(region, number, ERROR_CODES.get(outcome, ErrorCode.NOT_LEADER)))

    def limit_log(self, trailing: int, space: DiskSpace) -> None:
        """Set how many bytes of entries log compaction keeps for lagging followers.

        It keeps `trailing` bytes of applied entries, and more for a follower that responds. While
        the disk is full or nearly full, both limits are lower.
        """
        self._is_disk_tight = space.is_tight or not space.has_space
        behind = self._behind_bytes_max
        if self._is_disk_tight:
            trailing = min(trailing, FULL_DISK_TRAILING_BYTES)
            behind = min(behind, FULL_DISK_BEHIND_BYTES)
        core.set_log_trailing_bytes(self.raft, trailing)
        core.set_log_behind_bytes_max(self.raft, behind)

    def on_join_request(self, server: int) -> None:
        """Handle a server's request to join this Raft group.

        The leader proposes the next membership change that is needed to add the server.
        """
        raft, node, desired = self.raft, node_of(server), self._desired
        if not self._may_change_members() or node in desired.removed:
            return
        # A small lag does not show that a learner's disk works, because the log may be short or
        # idle. As a voter, a server that cannot write could block every commit.
        latest_change = max(raft.memberships[-1][0], self._last_member_command)
        if server not in raft.progress or raft.progress[server].match_index >= latest_change:
            is_added, votes = node in dict(desired.endpoints), node not in desired.learners
            admit_server(raft, server, self.member_tracker.silent(), is_added=is_added, votes=votes)

    def turn(self) -> PeerTurn:
        """Return the messages to send. Call this after handling all pending ticks and messages."""
        if self._health_check is not None:
            self._finish_health_check(self._health_check)
        self._on_ready(core.ready(self.raft))
        output, self._output = self._output, tuple.__new__(PeerTurn, ([], [], []))
        if output.to_peers and self._server_may_be_alone:
            output.to_peers[:] = [each for each in output.to_peers if not isinstance(each, Message)]
        if self.raft.applying_index < self.raft.commit_index and self._is_joining_region:
            # Storing entries is much faster than applying them. If this replica acknowledged them
            # now, it could be asked to lead long before it can serve. The leader will probe it
            # again.
            output.to_peers[:] = [
                each for each in output.to_peers if type(each) is not AppendEntriesReply
            ]
        if output.to_peers or self._has_ticked:
            output.to_peers[:] = self._delayed_sends.release(
                self.raft, output.to_peers, has_ticked=self._has_ticked
            )
            self._has_ticked = False
        return output

    @property
    def _is_joining_region(self) -> bool:
        votes = self.is_voter or self.raft.server_id in self.raft.membership.outgoing
        return self.region != SYSTEM_REGION and not votes

    @property
    def _server_may_be_alone(self) -> bool:
        """Whether the KVServer may still serve reads as the only member, although there is another.

        The new learner must get no messages until then, or it could reveal later writes, or take
        over. The only voter commits the change without it.
        """
        raft = self.raft
        last_changed_at, _ = raft.memberships[-1]
        if last_changed_at <= raft.last_applied or raft.membership.outgoing:
            return False
        return raft.membership.voters == (raft.server_id,) and any(
            old.is_only(raft.server_id) and changed_at > raft.last_applied
            for (_, old), (changed_at, _) in pairwise(raft.memberships)
        )

    def _may_change_members(self) -> bool:
        """Return whether this server may propose membership changes.

        The server must be the leader, and must have applied all entries of earlier terms and its
        own membership commands. Otherwise it could act on an outdated member list, and remove a
        node that an operator has added back.
        """
        raft = self.raft
        return (
            raft.role is LEADER
            and raft.log.term_at(raft.last_applied) == raft.current_term
            and raft.last_applied >= self._last_member_command
        )

    @property
    def _last_member_command(self) -> int:
        # Another leader may have truncated the log below the command since it was appended.
        return min(self._member_command_index, self.raft.log.last_index)

    def _on_ready(self, ready: Ready) -> None:
        to_peers, to_server, to_writer = self._output
        region, write, committed = self.region, ready.write, ready.committed
        if ready.soft_state is not None:
            role, leader_id, term, reason = ready.soft_state
            to_server.append(
                RoleChanged(region, role.value, leader_id, term, self._explain(reason))
            )
        to_peers += ready.messages
        if write is not None and write.snapshot is not None:
            to_server.append(InstallState(region, write.snapshot))  # the log is written afterwards
        elif write is not None:
            to_writer.append(self._log_request(write))
        for chunk in ready.chunks_received:
            to_server.append(StageChunk(region, chunk))
        if self._snapshots.transfers:
            to_server += self._snapshots.update(self.member_tracker.silent())
        for chunk in ready.chunks_to_send:
            self._snapshots.on_chunk_requested(chunk.target)
            to_server.append(ReadChunk(region, chunk))
        if committed is not None:
            to_server.append(Committed(region, committed.first_index, committed.entries))
        for read in ready.reads:
            to_server.append(ReadIndexResponse(region, read.context, read.read_index))

    def _log_request(self, write: Write) -> WriteLog:
        return WriteLog(
            self.log_id,
            write.number,
            write.hard_state,
            write.snapshot,
            write.base,
            write.first_index,
            write.entries,
        )

    def _explain(self, reason: RoleChangeReason | None) -> str:
        if reason is None:
            return ""
        cause, ticks, server = reason
        text = cause.value.format(ms=ticks * self._tick_ms, node=node_of(server))
        if cause is RoleChangeCause.TRANSFERRED and self._transfer_reason:
            return f"{text}: {self._transfer_reason}"
        return text

    def _on_read_index_request(self, message: ReadIndexRequest) -> None:
        refusal = core.read(self.raft, message.context, lease=message.lease)
        if refusal:
            self._output.to_server.append(ReadIndexResponse(self.region, message.context, None))

    def report_status(self, node_counters: CounterList, bugs: int = 0) -> None:
        """Answer a `LogStatusRequest`."""
        raft, log = self.raft, self.raft.log
        follower_lag = tuple(
            (f"behind_{node_of(server)}", max(0, log.last_index - progress.match_index))
            for server, progress in raft.progress.items()
            if raft.role is LEADER and server != raft.server_id
        )
        indexes = (raft.commit_index, log.last_index, log.truncated_index)
        counters = (*node_counters, *follower_lag)
        self._output.to_server.append(LogStatus(self.region, *indexes, counters, bugs))

    def _on_transfer_leadership(self, message: TransferLeadership) -> None:
        voters = {node_of(server): server for server in self.raft.membership.voters}
        target = voters.get(node_of(message.target)) or transfer.best_successor(self.raft)
        if target != NOBODY:
            self._transfer_to(target, message.reason)

    def _transfer_to(self, successor: int, reason: str) -> None:
        self._transfer_reason = reason
        core.transfer_leader(self.raft, successor)

    def _on_desired_members(self, message: DesiredMembers) -> None:
        self._desired = message

    def _on_chunk_read(self, message: ChunkRead) -> None:
        if core.expects_chunk(self.raft, message.chunk):
            self._output.to_peers.append(message.chunk)
            core.snapshot_sent(self.raft, message.chunk, message.expected_bytes)

    def _on_snapshot_unavailable(self, message: SnapshotUnavailable) -> None:
        progress = self.raft.progress.get(message.peer)
        install = progress.install if progress else None
        # A slow StateWriter answers each repeated request, even after a newer transfer has begun.
        if install and install.snapshot.last_included_index == message.last_included_index:
            core.snapshot_failed(self.raft, message.peer)

    def _on_state_installed(self, _: StateInstalled) -> None:
        """Reset the Raft log, now that the leader's snapshot is durable on disk.

        If the log were reset first, a crash between the two steps could lose entries.
        """
        write = self.raft.writing
        assert write is not None and write.snapshot is not None
        self._output.to_writer.append(self._log_request(write))

    def _on_applied(self, message: Applied) -> None:
        core.applied(self.raft, message.applied_index)
        if self._handover and not has_unapplied_change(self.raft):
            core.step(self.raft, self._handover)
            self._handover = None

    def _on_state_saved(self, message: StateSaved) -> None:
        core.applied(self.raft, message.saved_index)  # the Applied message may arrive later
        needed_after = self._catch_ups.needed_after(is_disk_tight=self._is_disk_tight)
        core.state_saved(self.raft, message.saved_index, needed_after)

    def _on_log_written(self, message: LogWritten) -> None:
        write = self.raft.writing
        assert write is not None and write.number == message.number
        self._output.to_peers.extend(write.messages)
        core.persisted(self.raft, write)

    def _relay(self, message: ServerMessage) -> None:
        self._output.to_peers.append(message)


# ruff: noqa: SLF001 - this table belongs to Peer
_HANDLERS: dict[type, Callable[[Peer, Any], None]] = {
    LogWritten: Peer._on_log_written,
    Applied: Peer._on_applied,
    StateSaved: Peer._on_state_saved,
    ReadIndexRequest: Peer._on_read_index_request,
    TransferLeadership: Peer._on_transfer_leadership,
    DesiredMembers: Peer._on_desired_members,
    DesiredPeers: lambda peer, message: peer._steering.on_desired_peers(message),
    ChunkRead: Peer._on_chunk_read,
    SnapshotUnavailable: Peer._on_snapshot_unavailable,
    ChunkStaged: lambda peer, message: core.snapshot_staged(peer.raft, *message[1:]),
    StagingFailed: lambda peer, message: core.snapshot_refused(peer.raft, *message[1:]),
    StateInstalled: Peer._on_state_installed,
    StateHashRequest: Peer._relay,
    StateHashReply: Peer._relay,
    SupportedLevel: Peer._relay,
    ZoneReport: Peer._relay,
    FullDisk: Peer._relay,
    LimitWrites: Peer._relay,
    StateChunk: Peer._relay,
    StoreReport: Peer._relay,
    RegionNotices: Peer._relay,
}
