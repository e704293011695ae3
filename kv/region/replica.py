"""What the parts of a region share: its state machine, its Raft role, its clocks and its outbox."""

from collections import deque
from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

from ...messages.client import ErrorResponse
from ...messages.errors import ErrorCode
from ...messages.hello import node_of
from ...messages.local import RoleChanged
from ...messages.peer import SYSTEM_REGION, Snapshot
from ..state.keyspace import Keyspaces
from ..state.machine import StateMachine
from ..state.view import ReadView
from ..timers import Timers
from .hash_check import CHECK_INTERVAL_MS
from .shared import Outbox, SystemReplica

PARKED_MAX = 4_096
"""The most requests that a node holds (parks) while it waits for a leader to be elected.

Their clients are redirected as soon as the leader is known. Further requests are refused
immediately.
"""

PARKED_MS_MAX = 1_000

PAUSE_MS = 1_000
"""A gap longer than this between a region's turns is treated as a process pause.

The gap is not added to the replicated clock, so that a paused leader does not expire sessions and
leases when it resumes.
"""

MachineFactory = Callable[[Keyspaces, Snapshot, bytes], StateMachine]


class DurableState(Protocol):
    """The interface to a region's storage: in-memory memtables on top of an LMDB database."""

    @property
    def keyspaces(self) -> Keyspaces:
        """The storage for the region's keys. Installing a snapshot replaces this object."""

    @property
    def last_included(self) -> Snapshot:
        """Snapshot metadata for the last log entry that the on-disk state includes."""

    @property
    def applied_index(self) -> int:
        """The index of the last log entry that the state on disk includes."""

    @property
    def memtable_bytes(self) -> int:
        """The estimated memory needed to write the in-memory changes (memtables) to disk."""

    @property
    def memtable_keys(self) -> int:
        """The number of keys that the next flush writes."""

    @property
    def data_bytes(self) -> int:
        """The size in bytes of the region's keys, values and history, on disk and in memory."""

    @property
    def is_flushing(self) -> bool:
        """Whether a flush has started and its memtables have not been freed yet."""

    @property
    def has_garbage(self) -> bool:
        """Whether compacted key versions remain on disk, which the next flush has to delete."""

    def load(self) -> tuple[int, bytes]:
        """Return the applied index and the state machine's metadata as stored on disk."""

    def freeze(self, meta: bytes, snapshot: Snapshot, retention: Mapping[int, int], /) -> None:
        """Set the memtables aside for a background flush, and start new ones.

        `snapshot` and `meta` are the Raft log position and the state machine's metadata to store
        with them. `retention` maps each database to the oldest revision that must stay readable.
        """

    def has_space(self, times: int = 1, /) -> bool:
        """Return whether the disk has enough free space to flush the memtables `times` times.

        The space that is reserved for emergencies does not count as free.
        """

    def thaw(self) -> None:
        """Merge the frozen memtables back into the active memtables, because the flush failed."""

    def release(self) -> None:
        """Free the in-memory copy of the data that the last flush wrote, if it has completed."""

    def adopt(self) -> None:
        """Replace this state with the leader's snapshot, which has just been installed on disk."""

    def switch_to_copy(self) -> None:
        """Replace the state's file with the compact copy that has just been written."""

    def reopen(self) -> None:
        """Close and open the state's file, to free the memory that earlier flushes have used."""


def load_machine(factory: MachineFactory, state: DurableState, base: Snapshot) -> StateMachine:
    """Load the state machine from disk.

    If no state was ever flushed, create an empty one that starts at `base`, the position just
    before the first entry of the Raft log.
    """
    applied_index, meta = state.load()
    return factory(state.keyspaces, state.last_included if applied_index else base, meta)


class RegionSetup(NamedTuple):
    """The stored state and the settings that a server needs to hold a region (a Raft group)."""

    id: int
    server_id: int  # this node's Raft ID in the region
    state: DurableState
    log_base: Snapshot
    commit_index: int  # as found in the log at startup; no read is served from an older state
    machine_factory: MachineFactory = StateMachine
    hash_check_ms: int = CHECK_INTERVAL_MS
    is_new_cluster: bool = False  # this process has taken part in the bootstrap
    counts_downtime: bool = False  # its first term starts with a `downtime_command`


class _Parked(NamedTuple):
    since_ms: int
    client: bytes
    session: int
    number: int


class LeaderClock:
    """Measures the elapsed time that the leader records in its next log entry.

    Replicas add up the recorded times to get the replicated clock, which decides when leases and
    TTLs expire. The leader does not record time that it is unsure about, such as a process pause.
    Leases and TTLs may therefore expire late, but never early.
    """

    def __init__(self) -> None:
        self.unlogged_ms = 0
        self._now_ms: int | None = None  # earlier time may have been logged by the previous leader
        self._last_taken = (0, 0)  # the latest proposal's number, and the time that it carries

    def advance(self, now_ms: int, *, is_running: bool) -> None:
        """Accumulate the time since the last call, so that the next log entry can record it.

        Leases expire by the time that the log records. The interval is skipped if `is_running` is
        False, or if it is so long that the process was probably paused.
        """
        if is_running and self._now_ms is not None and now_ms - self._now_ms <= PAUSE_MS:
            self.unlogged_ms += now_ms - self._now_ms
        self._now_ms = now_ms

    def take(self, proposal: int) -> int:
        """Return the milliseconds that the next log entry must record, and restart the count at 0.

        `proposal` is the ID of that entry's Raft proposal. Replicas add up the recorded times to
        decide when leases expire.
        """
        self._last_taken, self.unlogged_ms = (proposal, self.unlogged_ms), 0
        return self._last_taken[1]

    def on_refused(self, proposal: int) -> None:
        """Carry the elapsed time of a proposal that Raft refused over to the next proposal.

        Replicas keep time by adding up the elapsed milliseconds that the leader records in log
        entries. Their clock would fall behind if a refused proposal's share were lost.
        """
        number, elapsed_ms = self._last_taken
        # If a later proposal exists, drop the time instead. That proposal may have started TTLs,
        # which would expire early if time from before their start were added now.
        if number == proposal:
            self.unlogged_ms += elapsed_ms


class Replica:
    """This node's copy of one region, and what it knows about the region's leader.

    Attributes:
        machine: The state machine. Installing a snapshot replaces this object.
        system: The node's replica of the system region, which has the users and the catalog.
        is_sharded: Whether it holds a range of a sharded space. Such a region finds the users, the
            quotas and the catalog in `system`, and not in its own log.
        is_leader: Whether this node believes that it leads the region.
        clock: The time that has not been logged yet. It runs only on the leader.
        parked: The requests that wait for a leader to be elected, or for this one to catch up.
        is_catching_up: Whether it was joining or replaying at the end of its last turn.
        has_expiry_backlog: Whether something that ran out while the node was stopped may be left.
    """

    def __init__(
        self, setup: RegionSetup, outbox: Outbox, timers: Timers, system: SystemReplica
    ) -> None:
        self.id = setup.id
        self.is_sharded = setup.id != SYSTEM_REGION
        self.server_id = setup.server_id
        self.state = setup.state
        self.role = RoleChanged(setup.id, "follower", 0, 0)
        self.is_leader = False
        self.clock = LeaderClock()
        self.parked: deque[_Parked] = deque()
        self._setup = setup
        self.outbox = outbox
        self.timers = timers
        self.system = system
        self.load()
        self.update_catching_up()
        self.has_expiry_backlog = setup.counts_downtime and not self.machine.is_sealed

    @property
    def is_caught_up_leader(self) -> bool:
        """Whether this node leads the region, and has applied all entries of earlier terms."""
        return self.is_leader and self.machine.applied.last_included_term == self.role.term

    @property
    def is_alone(self) -> bool:
        """Whether this node leads a region without other members, so that its state is current.

        Raft may be ahead, even with a new member, but it tells no other node about that until this
        state has the member too (decision 0098).
        """
        return self.machine.applied.membership.is_only(self.server_id) and self.is_caught_up_leader

    @property
    def is_joining(self) -> bool:
        """Whether this node has yet to apply the log entry that added it to the cluster.

        Until then, its state may lack acknowledged writes.
        """
        membership = self.machine.membership
        server = self.server_id
        return not (
            server in membership.voters or server in {*membership.servers(), *membership.removed}
        )

    @property
    def is_replaying(self) -> bool:
        """Whether this node has yet to apply entries that were committed before it started."""
        return self.machine.applied_index < self._setup.commit_index

    @property
    def leader_endpoint(self) -> str:
        """The leader's client address, or an empty string if it is unknown."""
        return self.system.endpoints.get(node_of(self.role.leader_id), "")

    @property
    def now_ms(self) -> int:
        """The replicated clock, plus the time that a leader has yet to log."""
        return self.machine.sessions.clock_ms + self.clock.unlogged_ms

    def load(self) -> None:
        """Load the state machine from disk."""
        self.machine = load_machine(self._setup.machine_factory, self.state, self._setup.log_base)

    def update_catching_up(self) -> None:
        """Check whether the replica is still joining or replaying. Neither can begin again."""
        self.is_catching_up = self.is_joining or self.is_replaying

    def update_expiry_backlog(self) -> None:
        """Check whether anything is still overdue. No log entry may be partly applied."""
        is_overdue = self.machine.next_timeout_ms() == 0
        if self.machine.is_sealed or (self.is_caught_up_leader and not is_overdue):
            self.has_expiry_backlog = False

    def on_role_changed(self, message: RoleChanged) -> None:
        """Record a new role, leader or term, and redirect the parked requests if possible."""
        was_leader, self.is_leader, self.role = self.is_leader, message.role == "leader", message
        if self.is_leader != was_leader:
            self.clock = LeaderClock()
        if self.leader_endpoint:
            self.release_parked(0)

    def read_view(self, user: bytes | None) -> ReadView | None:
        """Return a view of what `user` may read, or None if the client must log in first."""
        guard = self.system.machine.auth.guard(user)
        if user is None and guard is not None:  # a lagging node may have admitted the request
            return None
        return ReadView(self.machine, guard, self.now_ms, self.timers.wall_clock)

    def refuse(self, client: bytes, session: int, number: int, code: int) -> None:
        """Send a client an error response, including the leader's address if it is known.

        Args:
            client: The ID of the client's connection.
            session: The session of a refused write, or 0 for any other request.
            number: The write's sequence number, or the request's ID.
            code: An `ErrorCode`.
        """
        self.outbox.refuse(client, ErrorResponse(session, number, code, self.leader_endpoint))

    def redirect(self, client: bytes, session: int, number: int) -> None:
        """Send the client a NOT_LEADER error with the leader's address.

        If no leader is known, hold the response briefly in case one is elected. A leader that is
        not ready for the request holds it too, because the client would come straight back.
        """
        has_other_leader = self.leader_endpoint and not self.is_leader
        if has_other_leader or len(self.parked) >= PARKED_MAX:
            self.refuse(client, session, number, ErrorCode.NOT_LEADER)
        else:
            self.parked.append(_Parked(self.timers.now_ms, client, session, number))

    def turn_away(self, client: bytes, session: int, number: int) -> None:
        """Like `redirect`, for a request that another node may serve even without a leader."""
        if self.is_leader:
            self.redirect(client, session, number)
        else:
            self.refuse(client, session, number, ErrorCode.NOT_LEADER)

    def release_parked(self, age_ms: int) -> None:
        """Refuse the requests that have waited for a leader for at least `age_ms`."""
        while self.parked and self.timers.now_ms - self.parked[0].since_ms >= age_ms:
            _, client, session, number = self.parked.popleft()
            self.refuse(client, session, number, ErrorCode.NOT_LEADER)
