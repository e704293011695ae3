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
from ..messages.payload import Voters, with_voters, without_requests
from ..messages.peer import (
    NOBODY,
    SYSTEM_REGION,
    AppendEntries,
    AppendEntriesReply,
    FullDisk,
    Heartbeat,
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
from ..raft.membership import has_unapplied_change, membership_at
from ..raft.state.progress import REPLICATE
from ..raft.state.quorum import VoteResult, joint_vote_result, majority
from ..raft.state.record import (
    CANDIDATE,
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
from .catch_up import UPDATE_TICKS, CatchUps, is_behind
from .reconcile import (
    admit_server,
    change_peers,
    next_peer_changes,
    preferred_leader,
    remove_servers,
)
from .trace import RaftCounters

FULL_DISK_REPORT_MS = 2_000
"""How long a follower counts as full after it has said so."""

FULL_DISK_TRAILING_BYTES = 262_144
"""How many bytes of already applied log entries a node keeps when its disk is full.

The node may become leader, and a lagging follower whose disk is also full has no space for a
snapshot. That follower can catch up only from the log.
"""

REMOVE_TICKS = 10
"""The interval between attempts to remove a server from the Raft group.

An attempt is refused while an earlier membership change is uncommitted.
"""

RETURN_TIMEOUTS, RETURN_TIMEOUTS_MAX = 4, 200
"""How many election timeouts a leader waits before it transfers to the preferred leader.

Writes pause during a transfer, so the wait doubles after each attempt, up to the maximum.
"""

SILENT_TIMEOUTS = 3
"""The number of election timeouts without a message after which a follower is unresponsive.

A server that has had no leader for this long also starts to accept messages from non-members.
"""

NO_FOLLOWERS: frozenset[int] = frozenset()

ERROR_CODES = {
    Refusal.OVERLOADED: ErrorCode.OVERLOADED,
    Refusal.TOO_LARGE: ErrorCode.TOO_LARGE,
    Refusal.TRANSFERRING: ErrorCode.OVERLOADED,  # a transfer is brief, so the client should retry
}
"""The error code for each reason to refuse a proposal. All other reasons map to NOT_LEADER."""


class PeerTurn(NamedTuple):
    """What one Raft replica has to send after an event loop iteration, grouped by recipient."""

    to_peers: list[PeerMessage]
    to_server: list[ToServer]
    to_writer: list[WriteLog]


class Peer:
    """One region's replica on this node.

    Args:
        raft: The region's Raft core.
        counters: The node's metrics.
        tick_ms: The length of a tick. It is used only in log messages.

    Attributes:
        log_id: The ID under which the LogWriter stores this peer's log.
    """

    def __init__(self, raft: Raft, counters: RaftCounters, tick_ms: int) -> None:
        self.raft = raft
        self.region = raft.group
        self.log_id = SYSTEM_REGION if raft.group == SYSTEM_REGION else raft.server_id
        self.senders = SenderFilter(raft)
        self._counters = counters
        self._tick_ms = tick_ms
        self._transfer_reason = ""
        self._slower_nodes: Container[int] = ()
        self._full_until: dict[int, int] = {}  # by follower, on the store's clock
        self._has_ticked = False
        self._missed_ticks = 0  # those beyond the election timeout, which delay the election
        self._desired = DesiredMembers(raft.group, (), ())
        self._placement: DesiredPeers | None = None
        self._campaigns_until = 0  # in ticks, like the next two
        self._transfer_at = self._transfer_delay = 0
        self._delayed_sends = DelayedSends()
        self._catch_ups = CatchUps(raft, tick_ms)
        self._catch_ups_due = 0  # in ticks
        self._is_disk_tight = False
        self._handover: TimeoutNow | None = None  # see `_is_early_handover`
        self._health_check: HealthCheck | None = None
        self._member_command_index = 0  # of the last membership command that this server appended
        self._feature_level = 1  # as last reported by the state machine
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
        self.senders.tick()
        self._has_ticked = True
        removed = self._desired.removed
        if removed and self.raft.clock % REMOVE_TICKS == 0 and self._may_change_members:
            remove_servers(self.raft, removed)
        if self._placement is not None:
            self._follow_catalog(self._placement)
        if self.raft.clock >= self._catch_ups_due:
            self._update_catch_ups()

    def _update_catch_ups(self) -> None:
        self._catch_ups_due = self.raft.clock + UPDATE_TICKS
        messages = self._catch_ups.update(self.senders.silent(), is_disk_tight=self._is_disk_tight)
        self._output.to_server.extend(messages)

    def set_pace(self, delays: Delays, slower_nodes: Container[int]) -> None:
        """Adapt the timeouts, and keep leadership away from much slower or less fit nodes."""
        core.set_delays(self.raft, delays)
        self._slower_nodes = slower_nodes

    def suspend(self) -> None:
        """Prepare for a pause in `tick` calls, during which a follower could fail unnoticed."""
        core.suspend(self.raft)
        self.senders.assume_silent()

    def campaign_early(self) -> None:
        """Start an election now, and retry on every tick for one election timeout.

        The other peers of a new region may not be running yet when the first attempt is made.
        """
        self._campaigns_until = self.raft.clock + self.raft.config.election_ticks_min
        core.campaign(self.raft)

    def is_settled(self, live_nodes: Container[int]) -> bool:
        """Return whether this region needs neither a membership change nor a leadership transfer.

        No transfer is needed if the preferred leader's node is not in `live_nodes`.
        """
        raft, placement = self.raft, self._placement
        if placement is None:
            return True
        successor = self._successor(placement)
        if self._catch_ups.percent is not None:
            return False  # a suspended region would keep reporting it
        return not (next_peer_changes(raft, placement) or node_of(successor) in live_nodes)

    def _successor(self, placement: DesiredPeers) -> int:
        successor = preferred_leader(self.raft, placement)
        is_leaving = self.raft.server_id not in placement.voters
        return successor if is_leaving or node_of(successor) not in self._slower_nodes else NOBODY

    def _follow_catalog(self, placement: DesiredPeers) -> None:
        raft = self.raft
        if raft.role is not LEADER:
            self._transfer_delay = RETURN_TIMEOUTS * raft.config.election_ticks_max
            self._transfer_at = raft.clock + self._transfer_delay
        if placement.is_recovering:
            core.force_single_voter(raft)
        elif raft.clock < self._campaigns_until and not raft.leader_id:
            if raft.role is not CANDIDATE:
                core.campaign(raft)
        elif raft.clock % raft.config.heartbeat_ticks == 0 and self._may_change_members:
            change_peers(raft, placement, self.senders.recently_silent())
            self._transfer_to(self._successor(placement))

    def _transfer_to(self, successor: int) -> None:
        raft = self.raft
        if successor == NOBODY or raft.clock < self._transfer_at or is_behind(raft, successor):
            return
        progress = raft.progress[successor]
        is_active = progress.recent_active and successor not in self.senders.recently_silent()
        if is_active and raft.log.term_at(progress.match_index) == raft.current_term:
            delay_max = RETURN_TIMEOUTS_MAX * raft.config.election_ticks_max
            self._transfer_at = raft.clock + self._transfer_delay
            self._transfer_delay = min(2 * self._transfer_delay, delay_max)
            self._transfer_reason = "it is the region's preferred leader"
            core.transfer_leader(raft, successor)

    def on_remote(self, message: PeerMessage) -> None:
        """Handle a message from another replica, unless its sender is not a member."""
        if not self.senders.admit(message.source):
            return
        if isinstance(message, ServerMessage):
            self._output.to_server.append(message)
        elif type(message) is TimeoutNow and self._is_early_handover(message):
            self._handover = message
        else:
            assert not isinstance(message, StoreMessage), "these are for the store"
            core.step(self.raft, message)

    def _is_early_handover(self, message: TimeoutNow) -> bool:
        """Return whether a removed leader hands over before this peer has applied the removal.

        Raft would ignore the message, and writes would pause for an election timeout.
        """
        return message.source not in self.raft.membership.voters and has_unapplied_change(self.raft)

    def on_full_disk(self, message: FullDisk, now_ms: int) -> None:
        """Pass on a follower's report if the responsive voters with space are not a quorum."""
        membership = self.raft.membership
        if message.source in membership.servers():
            self._full_until = {key: end for key, end in self._full_until.items() if end > now_ms}
            self._full_until[message.source] = now_ms + FULL_DISK_REPORT_MS
            unable = self._full_until.keys() | self.senders.silent()
            votes = dict.fromkeys(unable, False)
            if joint_vote_result(membership.voters, membership.outgoing, votes) is VoteResult.LOST:
                self._output.to_server.append(message)

    def on_local(self, message: ToRaft) -> None:
        """Handle a message from another thread of this node. Proposals go to `propose` instead."""
        _HANDLERS[type(message)](self, message)

    def propose(self, message: Propose, space: DiskSpace) -> None:
        """Propose a log entry, and report its index or the refusal to the request-serving thread.

        A membership change is delayed until the leader has checked which voters are healthy. Later
        proposals queue behind it, to preserve their order.
        """
        region, number, _, fits_reserve, changes_members = message
        if not (space.has_space or (fits_reserve and space.has_space_for_deletions)):
            self._output.to_server.append(ProposalRefused(region, number, ErrorCode.DISK_FULL))
        elif self._health_check is not None:
            self._health_check.proposals.append(message)
        elif changes_members:
            self._health_check = HealthCheck(self.raft, self.senders, message)
        else:
            self._report(number, core.propose(self.raft, (message.payload,)))

    def _finish_health_check(self, check: "HealthCheck") -> None:
        if (voters := check.result()) is None:
            return
        self._health_check = None
        for _, number, payload, _, changes_members in check.proposals:
            if isinstance(voters, Refusal):
                self._report(number, voters)
            else:
                data = with_voters(payload, voters) if changes_members else payload
                self._report(number, core.propose(self.raft, (data,)))
        self._member_command_index = self.raft.log.last_index

    def _report(self, number: int, outcome: ProposedAt | Refusal) -> None:
        region, respond = self.region, self._output.to_server.append
        if isinstance(outcome, ProposedAt):
            respond(Proposed(region, number, outcome.term, outcome.first_index))
        else:
            respond(ProposalRefused(region, number, ERROR_CODES.get(outcome, ErrorCode.NOT_LEADER)))

    def limit_log(self, trailing: int, space: DiskSpace) -> None:
        """Set how many bytes of applied entries log compaction keeps for lagging followers.

        The limit is `trailing` bytes. While the disk is full, it is capped at
        `FULL_DISK_TRAILING_BYTES` to free space.
        """
        self._is_disk_tight = space.is_tight or not space.has_space
        if self._is_disk_tight:
            trailing = min(trailing, FULL_DISK_TRAILING_BYTES)
        core.set_log_trailing_bytes(self.raft, trailing)

    def on_join_request(self, server: int) -> None:
        """Handle a server's request to join this Raft group.

        The leader proposes the next membership change that is needed to add the server.
        """
        raft, node, desired = self.raft, node_of(server), self._desired
        if not self._may_change_members or node in desired.removed:
            return
        # A small lag does not show that a learner's disk works, because the log may be short or
        # idle. As a voter, a server that cannot write could block every commit.
        latest_change = max(raft.memberships[-1][0], self._last_member_command)
        if server not in raft.progress or raft.progress[server].match_index >= latest_change:
            is_added, votes = node in dict(desired.endpoints), node not in desired.learners
            admit_server(raft, server, self.senders.silent(), is_added=is_added, votes=votes)

    def turn(self) -> PeerTurn:
        """Return the messages to send. Call this after handling all pending ticks and messages."""
        if self._health_check is not None:
            self._finish_health_check(self._health_check)
        self._on_ready(core.ready(self.raft))
        output, self._output = self._output, tuple.__new__(PeerTurn, ([], [], []))
        if output.to_peers and self._server_may_be_alone:
            output.to_peers[:] = [each for each in output.to_peers if not isinstance(each, Message)]
        if self.raft.applying_index < self.raft.commit_index and self._is_joining_region:
            # Storing entries is much faster than applying them. If this peer acknowledged them now,
            # it could be asked to lead long before it can serve. The leader will probe it again.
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

    @property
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
            self._counters.on_chunk(len(chunk.data))
            to_server.append(StageChunk(region, chunk))
        for chunk in ready.chunks_to_send:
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
            self._feature_level,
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

    def report_status(self, node_counters: CounterList) -> None:
        """Answer a `LogStatusRequest`."""
        raft, log = self.raft, self.raft.log
        follower_lag = tuple(
            (f"behind_{node_of(server)}", max(0, log.last_index - progress.match_index))
            for server, progress in raft.progress.items()
            if raft.role is LEADER and server != raft.server_id
        )
        indexes = (raft.commit_index, log.last_index, log.truncated_index)
        counters = (*node_counters, *follower_lag)
        self._output.to_server.append(LogStatus(self.region, *indexes, counters))

    def _on_transfer_leadership(self, message: TransferLeadership) -> None:
        self._transfer_reason = message.reason
        voters = {node_of(server): server for server in self.raft.membership.voters}
        target = voters.get(node_of(message.target)) or transfer.best_successor(self.raft)
        if target != NOBODY:
            core.transfer_leader(self.raft, target)

    def _on_desired_members(self, message: DesiredMembers) -> None:
        self._desired = message

    def _on_desired_peers(self, message: DesiredPeers) -> None:
        if self._placement is None or self._placement.preferred_leader != message.preferred_leader:
            self._transfer_at = 0
            self._transfer_delay = RETURN_TIMEOUTS * self.raft.config.election_ticks_max
        self._placement, self.senders.desired_voters = message, message.voters

    def _on_chunk_read(self, message: ChunkRead) -> None:
        self._output.to_peers.append(message.chunk)
        core.snapshot_sent(self.raft, message.chunk, message.expected_bytes)

    def _on_state_installed(self, _: StateInstalled) -> None:
        """Reset the Raft log, now that the leader's snapshot is durable on disk.

        If the log were reset first, a crash between the two steps could lose entries.
        """
        write = self.raft.writing
        assert write is not None and write.snapshot is not None
        self._output.to_writer.append(self._log_request(write))

    def _on_applied(self, message: Applied) -> None:
        self._feature_level = message.feature_level
        core.applied(self.raft, message.applied_index)
        if self._handover and not has_unapplied_change(self.raft):
            core.step(self.raft, self._handover)
            self._handover = None

    def _on_state_saved(self, message: StateSaved) -> None:
        core.applied(self.raft, message.saved_index)  # the Applied message may arrive later
        core.state_saved(self.raft, message.saved_index, self._catch_ups.needed_after())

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
    DesiredPeers: Peer._on_desired_peers,
    ChunkRead: Peer._on_chunk_read,
    SnapshotUnavailable: lambda peer, message: core.snapshot_failed(peer.raft, message.peer),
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


class SenderFilter:
    """Drops Raft messages from non-members, and tracks which followers have stopped responding.

    The Raft core trusts every message, so it needs this filter. But an unknown server may be a new
    member whose addition this server missed (thesis §4.1). A server that does not lead therefore
    accepts its messages if the catalog lists it as a voter, or after a while without a leader.
    """

    def __init__(self, raft: Raft) -> None:
        self.refused = 0  # the number of messages dropped
        self.desired_voters: tuple[int, ...] = ()  # according to the catalog
        self._raft = raft
        self.leaderless_ticks = 0  # since the server last knew a leader
        self._silent_ticks: dict[int, int] = {}  # follower -> ticks since its last message
        self._unconfirmed: set[int] = set()  # the followers not heard from since a suspension

    def tick(self) -> None:
        """Advance time by one tick."""
        raft, previous = self._raft, self._silent_ticks
        self.leaderless_ticks = self.leaderless_ticks + 1 if raft.leader_id == NOBODY else 0
        if previous or raft.progress:
            self._silent_ticks = {server: previous.get(server, 0) + 1 for server in raft.progress}

    def admit(self, server: int) -> bool:
        """Return whether to accept a Raft message from `server`, based on the group's membership.

        This also records that `server` is responsive.
        """
        self._silent_ticks.pop(server, None)
        self._unconfirmed.discard(server)
        raft = self._raft
        if server == raft.leader_id or server in raft.membership.voters:
            return True
        is_admitted = self._admits_non_voter(server)
        self.refused += not is_admitted
        return is_admitted

    def silent(self) -> set[int]:
        """Return the followers that have sent nothing for `SILENT_TIMEOUTS` election timeouts."""
        return self._silent_for(self._silent_ticks_max)

    def recently_silent(self) -> set[int]:
        """Return the followers not heard from in an election timeout, or since a suspension."""
        return self._silent_for(timeouts.quorum_timeout(self._raft)) | self._unconfirmed

    def assume_silent(self) -> None:
        """Count every follower as recently silent until its next message."""
        self._unconfirmed = self._raft.progress.keys() - {self._raft.server_id}

    def silent_ticks(self, server: int) -> int:
        """Return the ticks since a follower's last message to this leader."""
        return self._silent_ticks.get(server, 0)

    @property
    def _silent_ticks_max(self) -> int:
        return SILENT_TIMEOUTS * timeouts.quorum_timeout(self._raft)

    def _silent_for(self, limit: int) -> set[int]:
        silent = {server for server, ticks in self._silent_ticks.items() if ticks >= limit}
        return silent - {self._raft.server_id}

    def _admits_non_voter(self, server: int) -> bool:
        raft = self._raft
        committed = membership_at(raft, raft.commit_index)
        if server in committed.servers() | raft.membership.servers():
            return True
        is_expected = server in self.desired_voters and raft.role is not LEADER
        return server not in committed.removed and (is_expected or self._may_have_missed_members())

    def _may_have_missed_members(self) -> bool:
        raft = self._raft
        voters, outgoing, *_ = raft.membership
        if raft.role is LEADER:  # without check_quorum, a replaced leader keeps leading
            votes = dict.fromkeys(self.silent(), False)
            return joint_vote_result(voters, outgoing, votes) is VoteResult.LOST
        if not voters:  # this node is joining and knows no members yet
            return raft.leader_id == NOBODY
        return self.leaderless_ticks >= self._silent_ticks_max


class HealthCheck:
    """Finds out which voters are healthy, for the quorum check of a membership change.

    The leader appends an entry without requests, and a voter is healthy once it has synced that
    entry. A heartbeat reply would not do, because a voter with a full or hung disk still sends it.
    The check normally ends with the next heartbeat. It waits an election timeout for a silent
    voter, and `disk_stall_ticks_max` for one that responds.

    Attributes:
        proposals: The proposals that wait for the result, in order.
    """

    def __init__(self, raft: Raft, senders: SenderFilter, proposal: Propose) -> None:
        self.proposals = [proposal]
        self._raft = raft
        self._senders = senders
        self._started_at = raft.clock
        self._probe = core.propose(raft, (without_requests(proposal.payload),))

    def result(self) -> Voters | Refusal | None:
        """Return a `(server ID, is healthy)` pair per voter, or None while the check is running.

        Return a `Refusal` if this server cannot append entries.
        """
        raft, config, probe = self._raft, self._raft.config, self._probe
        if isinstance(probe, Refusal):
            return probe
        if raft.role is not LEADER:
            return Refusal.NOT_LEADER
        timeout = timeouts.for_writes(
            raft, max(config.election_ticks_max, config.disk_stall_ticks_max)
        )
        is_over, voters = raft.clock - self._started_at >= timeout, []
        if raft.last_applied < probe.first_index and not is_over:
            return None  # or the probe could make the proposals exceed `unapplied_bytes_max`
        for server in raft.membership.voters:
            silent = 0 if server == raft.server_id else self._senders.silent_ticks(server)
            is_healthy = raft.progress[server].match_index >= probe.first_index
            if not (is_healthy or is_over or silent >= timeouts.quorum_timeout(raft)):
                return None
            voters.append((server, is_healthy))
        return tuple(voters)


class DelayedSends:
    """Delays a leader's messages to the followers that it does not need for a quorum.

    Those followers get their messages with the next heartbeat, so they can write many appends with
    one disk sync. To Raft, they just appear to have a slower network. Raft's limit on appends in
    flight bounds the backlog. The other followers, called *prompt* here, get messages immediately.

    If a write or read has waited a whole tick for its quorum, all delayed messages are sent, in
    case a prompt follower is stuck.

    Delaying yields 8% more puts per second with 64 clients, and saves a fifth of the CPU time of a
    single put. `RaftConfig.majority_first` turns it on or off.
    """

    def __init__(self) -> None:
        self._prompt = NO_FOLLOWERS  # together with the leader, these followers form a quorum
        self._appends: dict[int, list[PeerMessage]] = {}  # follower -> its delayed appends
        self._heartbeats: dict[int, Heartbeat] = {}  # follower -> its latest delayed heartbeat
        self._clock = 0  # Raft's clock at the last tick
        self._awaited: tuple[int | None, int | None] = (None, None)  # _awaited() at the last tick

    def release(
        self, raft: Raft, messages: list[PeerMessage], *, has_ticked: bool
    ) -> list[PeerMessage]:
        """Return the Raft messages that the leader must send now, and buffer the others.

        Appends and heartbeats to followers that are not needed for a quorum are buffered, so that
        those followers can write many appends with one disk sync. The result includes buffered
        messages that are now due. `has_ticked` says whether Raft's clock has just advanced.
        """
        if raft.role is not LEADER and not self._appends and not self._heartbeats:
            return messages
        send_all = has_ticked and self._on_tick(raft)
        others: list[PeerMessage] = []
        may_wait = not has_ticked
        for message in messages:
            may_wait = may_wait and type(message) is Heartbeat and not message.read_round
            if not self._delay(message):
                others.append(message)
        if may_wait:
            return []
        urgent = {message.target for message in others} if others else ()
        delayed = NO_FOLLOWERS if send_all else self._delayed_followers(raft)
        outgoing: list[PeerMessage] = []
        for peer in self._appends.keys() | self._heartbeats.keys():
            if peer in urgent or peer not in delayed:
                outgoing += self._appends.pop(peer, ())
                # A heartbeat without a read round only carries the commit index. It can wait,
                # because the next append carries the commit index too.
                is_due = has_ticked or peer in urgent
                if peer in self._heartbeats and (is_due or self._heartbeats[peer].read_round):
                    outgoing.append(self._heartbeats.pop(peer))
        return outgoing + others

    def _on_tick(self, raft: Raft) -> bool:
        """Handle a tick, and return whether the leader must send all its buffered messages now.

        Messages to followers that are not needed for a quorum are buffered, to batch them. They
        must be sent if a heartbeat is due, or if a write or read has waited a whole tick for a
        quorum.
        """
        # After a process pause, one call covers several ticks. A heartbeat at any of them counts.
        is_heartbeat = raft.clock - self._clock > raft.heartbeat_elapsed
        awaited = _awaited(raft)
        pairs = zip(awaited, self._awaited, strict=True)
        self._clock, self._awaited = raft.clock, awaited
        self._prompt = _prompt_followers(raft, self._prompt)
        return is_heartbeat or any(now is not None and now == previous for now, previous in pairs)

    def _delay(self, message: PeerMessage) -> bool:
        """Buffer `message` and return True if it is an append or a heartbeat."""
        peer = message.target
        if type(message) is AppendEntries:
            if peer in self._heartbeats and not self._heartbeats[peer].read_round:
                del self._heartbeats[peer]  # the append carries the commit index too
            self._appends.setdefault(peer, []).append(message)
        elif type(message) is Heartbeat:
            previous = self._heartbeats.get(peer)
            if previous and previous.term == message.term and not message.read_round:
                message = message._replace(read_round=previous.read_round)
            self._heartbeats[peer] = message
        else:
            return False
        return True

    def _delayed_followers(self, raft: Raft) -> frozenset[int]:
        """Return the followers to which the leader may delay messages, in order to batch them.

        A follower qualifies only if the followers that get messages at once are enough for a
        quorum.
        """
        if not self._prompt or raft.role is not LEADER or raft.transferee:
            return NO_FOLLOWERS
        progress = raft.progress
        replicating = frozenset([peer for peer in progress if progress[peer].state is REPLICATE])
        return replicating - self._prompt if self._prompt <= replicating else NO_FOLLOWERS


def _awaited(raft: Raft) -> tuple[int | None, int | None]:
    """Return the values that advance when a quorum responds, to detect a stalled quorum.

    They are the commit index, or None if all entries are committed, and the number of the oldest
    unconfirmed ReadIndex heartbeat round, or None if no read is waiting. If either number is the
    same in two calls, the quorum made no progress on it in between.
    """
    is_committed = raft.commit_index == raft.log.last_index
    oldest = raft.read_rounds[0].read_round if raft.read_rounds else None
    return None if is_committed else raft.commit_index, oldest


def _prompt_followers(raft: Raft, previous: frozenset[int]) -> frozenset[int]:
    """Choose the followers that the leader sends to at once: just enough for a quorum.

    Messages to the other followers can be delayed and batched. An empty set means that no messages
    may be delayed, for example during joint consensus.
    The longest acknowledged logs are preferred, and then the `previous` choice.
    """
    voters = raft.membership.voters
    is_enabled = raft.config.majority_first and not raft.membership.outgoing
    if raft.role is not LEADER or not is_enabled:
        return NO_FOLLOWERS
    leader, progress = raft.server_id, raft.progress

    def rank(peer: int) -> tuple[int, bool, int]:
        return -progress[peer].match_index, peer not in previous, peer

    candidates = [peer for peer in voters if peer != leader and _is_replicating(raft, peer)]
    needed = majority(voters) - (leader in voters)
    if len(candidates) < needed:
        return NO_FOLLOWERS
    return frozenset(sorted(candidates, key=rank)[:needed])


def _is_replicating(raft: Raft, peer: int) -> bool:
    progress = raft.progress.get(peer)
    return progress is not None and progress.state is REPLICATE
