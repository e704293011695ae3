"""Serves reads at the requested consistency, without going through the log.

Linearizable reads are batched: each batch shares one read index from Raft (thesis §6.4), and is
answered once the state machine has applied that index.
"""

from collections import deque
from collections.abc import Callable, Iterator
from types import GeneratorType
from typing import TYPE_CHECKING, Any, NamedTuple

from ...messages.access import OPERATOR, USERS
from ...messages.client import (
    LEASE,
    RENEW,
    STALE,
    WAIT,
    Operation,
    ReadRequest,
    ReadResponse,
    WatchUpdate,
)
from ...messages.errors import ErrorCode
from ...messages.local import ReadIndexRequest, ReadIndexResponse
from ...messages.payload import UnsupportedFeatureLevel
from ...messages.peer import SYSTEM_REGION
from ..auth import Guard
from ..commands import Cost, cost_of, decode, encode, revision_of
from ..commands.command import Command, Rejected, Sliced, View, approximate_size
from ..commands.spans import region_error
from ..commands.watch import Changes
from ..state.machine import StateMachine
from ..state.txn import ReadView
from .contention import Contention
from .host import Host
from .proposals import BATCH_MS_MAX, FairQueue
from .watches import UPDATE_BYTES_MAX, WATCHES_PER_TURN, WaitingWatch, Watches

if TYPE_CHECKING:
    from .region import Region

LEADERLESS_MS_MAX = 1_000
"""After this long without a known leader, a node redirects its watch clients to other nodes.

The node may be partitioned from the cluster, in which case its watches would get no events.
"""

RESPONSE_BYTES_MAX = 16_777_216
"""The size limit for the results of one request. On TOO_LARGE, the client splits the request."""

OPERATION_STEPS = 2
"""A read of one key counts as this many steps towards the work limit of an event loop iteration."""

HEAVY_COST = 100
"""In the fair queue, a range read costs as much as this many single-key reads."""

POSTPONED_PER_CLIENT_MAX = 8_192
"""The most postponed read requests per user, or per connection without authentication."""

REQUEST_STEPS_MAX = 20_000
"""A request with several reads fails with TOO_LARGE after visiting about this many keys.

The client then splits the request.
"""

PAUSED_MAX, PAUSED_PER_CLIENT_MAX = 256, 32
"""The most long reads in progress, in total and per user. Further ones fail with OVERLOADED."""

LARGE_BYTES = 65_536
"""Responses of at least this size are charged to the response budget."""

PART_BYTES_MAX = 2_097_152
"""Results are split over several messages of at most this size, unless one value is larger."""

SHARED_SLICES = 5
"""The divisor for the read budget of an event loop iteration while several clients are active.

A smaller budget shortens each iteration. That reduces latency, because every request takes several
iterations.
"""

LOOKUP_STEPS = 20
"""Checking one watched range for events costs as much as visiting this many keys."""

_OK = ErrorCode.OK


class WaitingRead(NamedTuple):
    """A read request and the connection that it came from."""

    client: bytes
    request: ReadRequest


class PausedRead(NamedTuple):
    """A long read that continues in a later event loop iteration."""

    client: bytes
    request_id: int
    slices: Sliced[Any]


class Reads:
    """The pending reads and watches of one region.

    Args:
        region: The region that owns this object.
        host: The node's shared services.
        startup_index: The commit index at startup. No read is served until it has been applied, so
            that a node does not return older data after a restart than before.
    """

    def __init__(self, region: "Region", host: Host, startup_index: int) -> None:
        self.watches = Watches()
        self.contention = Contention()
        self.operations_served = self.operations_refused = 0  # served includes refused
        self._region = region
        self._host = host
        self._queue = ReadQueue(host.limits.reads_max, host.account_of)
        self._paused: dict[bytes, deque[PausedRead]] = {}  # by account, in the order of their turns
        self._startup_index = startup_index
        self._leader_seen_ms = 0
        self._now_ms = 0
        self._throttled_watcher: bytes | None = None  # the account whose polls used up a turn
        self._slice_steps = host.limits.slice_steps
        self._views: dict[bytes | None, ReadView] = {}  # by user, shared by the reads of one turn

    @property
    def waiting(self) -> int:
        """The number of reads that are waiting for Raft's ReadIndex protocol to finish.

        This includes reads whose read index is known but has not been applied yet.
        """
        return self._queue.waiting

    @property
    def paused(self) -> int:
        """The number of partly executed long reads, paused to let other requests run."""
        return sum(map(len, self._paused.values()))

    @property
    def has_work(self) -> bool:
        """Whether some reads are ready but were deferred to the next event loop iteration."""
        return self.watches.has_due or self._queue.has_postponed or bool(self._paused)

    def submit(self, client: bytes, request: ReadRequest) -> None:
        """Queue a validated request, or refuse it if the queue is full."""
        consistency, read = request.consistency, tuple.__new__(WaitingRead, (client, request))
        self.contention.on_request(self._host.account_of(client), is_watch=consistency == WAIT)
        if consistency == WAIT:
            self._submit_watch(client, request)
        elif consistency == STALE and self._region.is_joining:
            self._refuse(client, request.request_id, ErrorCode.NOT_LEADER)
        elif not self._queue.has_capacity(client, is_renewal=consistency == RENEW):
            self._refuse(client, request.request_id, ErrorCode.OVERLOADED)
        elif consistency == STALE or self._region.machine.is_sealed:
            self._queue.add_with_index(read, self._startup_index)
        else:
            self._queue.add(read, lease=consistency == LEASE)

    def on_read_index(self, message: ReadIndexResponse) -> None:
        """Handle Raft's response for one batch of reads."""
        if message.read_index is not None:
            region = self._region
            is_behind = region.machine.applied_index < message.read_index
            may_overtake = self._may_overtake if is_behind and region.is_caught_up_leader else None
            self._queue.on_read_index(message.context, message.read_index, may_overtake)
            return
        for client, request in self._queue.on_refused(message.context):
            if request.consistency == WAIT:  # a placeholder
                if (watch := self.watches.confirming(client, request)) is None:
                    continue
                self.watches.remove(watch)
            if self._region.is_leader:  # Raft has too many pending reads, so clients must back off
                self._refuse(client, request.request_id, ErrorCode.OVERLOADED)
            else:
                self._region.redirect(client, 0, request.request_id)

    def turn(self, now_ms: int) -> None:
        """Request a read index for the next batch, and serve the reads that are ready."""
        self._now_ms, contention = now_ms, self.contention
        has_reads = bool(self._queue.waiting or self._paused or self.watches)
        contention.start_turn(now_ms, has_reads=has_reads)
        if not has_reads:
            self._leader_seen_ms = now_ms
            return
        slices = SHARED_SLICES if contention.is_shared else 1
        self._slice_steps = self._host.limits.slice_steps // slices or 1
        if self._paused:
            self._continue_paused()
        if self._queue.waiting:
            self._request_read_indexes()
            applied_index = self._region.machine.applied_index
            cooldown, steps = contention.reads, self._slice_steps
            if self._queue.serve(
                applied_index, self._serve, steps, is_cooling_down=cooldown.is_active
            ):
                cooldown.request()
            self._views.clear()
        if self.watches:
            self._run_watches(now_ms)
        else:
            self._leader_seen_ms = now_ms

    def waiting_clients(self) -> set[bytes]:
        """Return the connections whose reads wait for this node to apply up to their read index."""
        return self._queue.indexed_clients()

    def paused_requests(self) -> list[tuple[bytes, int]]:
        """Return the connection and the request ID of each long read in progress."""
        return [read[:2] for reads in self._paused.values() for read in reads]

    def abandon_paused(self) -> None:
        """Abort the range reads that are partly done, because a snapshot has replaced the state."""
        paused, self._paused = self._paused, {}
        for reads in paused.values():
            for read in reads:
                self._refuse(read.client, read.request_id, ErrorCode.OVERLOADED)

    def redirect_all(self) -> None:
        """Send the clients of all pending reads and watches to other nodes."""
        for client, request_id in self.paused_requests():
            self._refuse(client, request_id, ErrorCode.NOT_LEADER)
        for client, request in self._queue.all():
            if request.consistency != WAIT:  # a placeholder's poll is redirected below
                self._refuse(client, request.request_id, ErrorCode.NOT_LEADER)
        for watch in self.watches.oldest(len(self.watches)):
            self._redirect(watch)

    def _request_read_indexes(self) -> None:
        for context, lease in self._queue.start_batches(self._now_ms):
            self._host.outbox.to_raft.append(ReadIndexRequest(self._region.id, context, lease))

    def _submit_watch(self, client: bytes, request: ReadRequest) -> None:
        quota = self._host.limits.watches_per_user
        user = self._host.user_of(client) if quota else OPERATOR
        if user != OPERATOR and self.watches.count_of(user) >= quota:
            self._respond(client, request.request_id, ((ErrorCode.WATCH_QUOTA_EXCEEDED, quota),), 0)
        elif self.watches.has_capacity(client):
            self.watches.add(client, request, self._now_ms, self._host.account_of(client), user)
        else:
            self._refuse(client, request.request_id, ErrorCode.OVERLOADED)

    def _may_overtake(self, request: ReadRequest) -> bool:
        """Return whether a read can be served before the log is applied up to its read index.

        This is true of lease renewals, and of reads at an explicit revision that is already
        applied, except reads of users or roles. Skipping the wait is safe only on the leader, which
        has applied every acknowledged write.
        """
        revision = self._region.machine.revision
        return request.consistency == RENEW or all(
            0 < revision_of(operation) <= revision and operation[-1] != USERS
            for operation in request.operations
        )

    def _serve(self, client: bytes, request: ReadRequest) -> int:
        """Execute a read, send the response, and return the work done, roughly in keys visited."""
        if request.consistency == RENEW:
            return self._region.renewals.serve(client, request, self._now_ms)
        if request.consistency == WAIT:  # a placeholder; see `_retry_after_read_index`
            if watch := self.watches.confirming(client, request):
                self.watches.confirm(watch)
            return 0
        region, user = self._region, self._host.user_of(client)
        view = self._view(user)
        if view is None:
            self._refuse(client, request.request_id, ErrorCode.UNAUTHENTICATED)
            return 0
        values: list[Any] = []
        size, machine = 0, region.machine
        for operation in request.operations:
            try:
                value = (machine.shard and _refusal(operation, machine)) or _execute(
                    decode(operation), view
                )
            except UnsupportedFeatureLevel:
                value = ErrorCode.UNSUPPORTED, 0
            if type(value) is GeneratorType:  # such a command is alone in its request
                return self._advance(PausedRead(client, request.request_id, value))
            size += len(value) if type(value) is bytes else approximate_size(value)
            if values and (size > RESPONSE_BYTES_MAX or view.steps > REQUEST_STEPS_MAX):
                self._refuse(client, request.request_id, ErrorCode.TOO_LARGE)
                return view.steps
            values.append(value)
        self.operations_served += len(values)
        if machine.shard:
            self.operations_refused += sum(map(_is_error, values))
        self._respond(client, request.request_id, tuple(values), size)
        return view.steps

    def _view(self, user: bytes | None) -> ReadView | None:
        """Return a read-only view of the state machine that enforces the user's permissions.

        Return None if authentication is enabled and the client has not logged in (`user` is None).
        """
        view = self._views.get(user)
        if view is None:
            # A node that is catching up admits reads before it learns that they need a login.
            if user is None and self._host.system.machine.auth.is_enabled:
                return None
            view = self._views[user] = self._region.read_view(user)
        view.reset_steps()
        return view

    def _continue_paused(self) -> None:
        """Do more work on the unfinished long reads, round-robin by user and then by read."""
        steps = 0
        while self._paused and steps < self._slice_steps:
            account = next(iter(self._paused))
            reads = self._paused.pop(account)
            read = reads.popleft()
            if reads:
                self._paused[account] = reads
            steps += self._advance(read)

    def _advance(self, read: PausedRead) -> int:
        """Continue a long read for a bounded amount of work, and respond if it finishes.

        Return the work done, roughly in keys visited.
        """
        client, request_id, slices = read
        steps = 1
        try:
            while steps <= self._slice_steps:
                steps += next(slices)
        except StopIteration as stop:
            value = _wire_format(stop.value)
        except Rejected as rejected:
            value = rejected.code, rejected.limit
        else:
            account = self._host.account_of(client)
            is_full = len(self._paused.get(account, ())) >= PAUSED_PER_CLIENT_MAX
            if is_full or self.paused >= PAUSED_MAX:
                self._refuse(client, request_id, ErrorCode.OVERLOADED)
            else:
                self._paused.setdefault(account, deque()).append(read)
            return steps
        self.operations_served += 1
        self._respond(client, request_id, (value,), approximate_size(value))
        return steps

    def _run_watches(self, now_ms: int) -> None:
        region = self._region
        if region.is_leader or region.leader_endpoint or region.machine.is_sealed:
            self._leader_seen_ms = now_ms
        may_authorize = region.id == SYSTEM_REGION or self._host.system.may_authorize
        if now_ms - self._leader_seen_ms >= LEADERLESS_MS_MAX or not may_authorize:
            self._redirect_watches()
        elif region.machine.applied_index >= self._startup_index:
            for watch in self.watches.overdue(now_ms):
                self._redirect(watch)
            self.watches.wake(region.machine, now_ms)
            if self.watches.has_due:
                self._serve_watches()
                self._views.clear()

    def _serve_watches(self) -> None:
        """Check the ready long polls for new events, and respond to those that have events.

        A poll without events is suspended until its deadline. Identical polls share one lookup.
        """
        machine = self._region.machine
        results: dict[tuple[Guard | None, Changes], tuple[Any, int]] = {}  # with their sizes
        steps, is_sealed = 0, machine.is_sealed
        cooldown = self.contention.watches
        throttled = self._throttled_watcher if cooldown.is_active else None
        for _ in range(WATCHES_PER_TURN):
            if steps > self._slice_steps:
                if throttled is None and (account := self.watches.only_due_account):
                    self._throttled_watcher = account
                    cooldown.request()
                return
            if (watch := self.watches.pop_due(skipped=throttled)) is None:
                return
            view = self._view(self._host.user_of(watch.client))
            if view is None:
                self.watches.remove(watch)
                self._refuse(watch.client, watch.request_id, ErrorCode.UNAUTHENTICATED)
                continue
            cache_key = view.guard, watch.command
            if cache_key not in results:
                refusal = machine.shard and _refusal(encode(watch.command), machine)
                value = refusal or _execute(watch.command, view)
                results[cache_key] = value, approximate_size(value)
                steps += LOOKUP_STEPS + view.steps
            value, size = results[cache_key]
            revision = machine.users_revision if watch.space == USERS else machine.revision
            if value[0] == ErrorCode.REGION_SEALED and watch.requested_after < watch.command.after:
                # The client must skip the revisions without events, which may be compacted.
                value = _OK, watch.command.after, (), (), 0
            is_idle = value == (_OK, revision, (), (), 0) and not watch.command.offset
            if value[0] == ErrorCode.FUTURE_REVISION:
                self._on_future_revision(watch, revision)
            elif is_idle and watch.deadline_ms > self._now_ms and not is_sealed:
                self.watches.suspend(watch, revision)
            else:
                self._respond_to_watch(watch, value, size, revision)

    def _on_future_revision(self, watch: WaitingWatch, revision: int) -> None:
        """Handle a long poll that starts after `revision`, the latest one on this node."""
        machine = self._region.machine
        if watch.deadline_ms <= self._now_ms or machine.is_sealed:
            self._redirect(watch)
        elif machine.shard or not watch.may_predate_space:
            self.watches.suspend(watch, revision)
        elif not watch.is_confirmed:
            self._retry_after_read_index(watch)
        else:  # this node is not lagging, so the revision is from a dropped sharded space
            oldest = machine.oldest_retained(machine.catalog.spaces[watch.space])
            value = ErrorCode.COMPACTED, oldest + 1
            self._respond_to_watch(watch, value, approximate_size(value), revision)

    def _retry_after_read_index(self, watch: WaitingWatch) -> None:
        """Run a long poll again once this node is up to date.

        The poll stays in `watches`. A placeholder request waits in the read queue on its behalf.
        """
        client, request_id = watch.client, watch.request_id
        if not self._queue.has_capacity(client, is_renewal=False):
            self.watches.remove(watch)
            self._refuse(client, request_id, ErrorCode.OVERLOADED)
            return
        placeholder = ReadRequest(request_id, WAIT, (encode(watch.command),), self._region.id)
        self.watches.start_confirming(watch, placeholder)
        self._queue.add(WaitingRead(client, placeholder), lease=False)
        self._request_read_indexes()

    def _respond_to_watch(
        self, watch: WaitingWatch, value: tuple[Any, ...], size: int, revision: int
    ) -> None:
        """Send a long poll its result, and keep the poll open for further events if possible."""
        if value[0] == ErrorCode.SPACE_NOT_FOUND and not watch.is_confirmed:
            # A node that is behind the client may have found an older space with the same name.
            was_dropped = watch.has_found_space and watch.command.after <= revision
            if not (was_dropped or watch.repeats):
                self._retry_after_read_index(watch)
                return
        client, request_id, after = watch.client, watch.request_id, watch.requested_after
        is_small = size < UPDATE_BYTES_MAX
        is_last = not (is_small and self._should_repeat(watch, value))
        if is_last:
            self.watches.remove(watch)
        else:
            self.watches.repeat(watch, value[1], revision)
        if is_last and not watch.repeats:
            self._respond(client, request_id, (value,), size)
            return
        if not is_small:  # only skip the revisions without events; the next poll gets the rest
            value = _OK, watch.command.after, (), (), 0
        update = WatchUpdate(
            request_id, self._region.machine.revision, after, int(is_last), (value,)
        )
        self._host.outbox.replies.append((client, update))

    def _should_repeat(self, watch: WaitingWatch, value: tuple[Any, ...]) -> bool:
        # With a quota, never: a closed watch leaves its poll open for a moment, which would count.
        if value[0] != _OK or self._region.machine.is_sealed or self._host.limits.watches_per_user:
            return False
        _, _, events, _, offset = value
        return bool(events) and not offset and self.watches.may_repeat(watch, self._now_ms)

    def _redirect_watches(self) -> None:
        for watch in self.watches.oldest(WATCHES_PER_TURN):
            self._redirect(watch)
        if not self.watches:
            self._leader_seen_ms = self._now_ms

    def _redirect(self, watch: WaitingWatch) -> None:
        self.watches.remove(watch)
        self._refuse(watch.client, watch.request_id, ErrorCode.NOT_LEADER)

    def _respond(self, client: bytes, request_id: int, values: tuple[Any, ...], size: int) -> None:
        replies, revision = self._host.outbox.replies, self._region.machine.revision
        if size < LARGE_BYTES:
            replies.append((client, tuple.__new__(ReadResponse, (request_id, revision, 0, values))))
            return
        if not self._host.response_budget.has_capacity(client, size):
            self._refuse(client, request_id, ErrorCode.OVERLOADED)
            return
        for offset, part, part_size in split_values(values, size):
            if part_size >= LARGE_BYTES:  # the actor releases it once ZeroMQ has sent the message
                self._host.response_budget.reserve(client, part_size)
            replies.append((client, ReadResponse(request_id, revision, offset, part)))

    def _refuse(self, client: bytes, request_id: int, code: ErrorCode) -> None:
        self._region.refuse(client, 0, request_id, code)


class ReadQueue:
    """Holds read requests until it is safe to serve them, following Raft's ReadIndex protocol.

    A read first joins a batch. Raft then provides a read index for the batch. The read is served
    once the state machine has applied that index.
    """

    def __init__(self, reads_max: int, account_of: Callable[[bytes], bytes]) -> None:
        self.waiting = 0
        self._reads_max = reads_max
        self._account_of = account_of
        self._unbatched: dict[bool, list[WaitingRead]] = {}  # by whether a lease read suffices
        self._batches: dict[int, list[WaitingRead]] = {}  # waiting for Raft, by context
        self._context = 0
        self._batch_started_ms = 0
        self._indexed: deque[tuple[int, list[WaitingRead]]] = deque()  # with their read index
        # Stale reads have their own queue, so that they do not wait behind a long command.
        self._stale: deque[tuple[int, list[WaitingRead]]] = deque()
        # The reads that are ready but beyond a turn's budget, each with its account.
        self._postponed: FairQueue[tuple[bytes, WaitingRead]] = FairQueue()
        self._postponed_counts: dict[bytes, int] = {}

    @property
    def has_postponed(self) -> bool:
        """Whether some reads were deferred to keep the current event loop iteration short."""
        return bool(self._postponed_counts)

    def has_capacity(self, client: bytes, *, is_renewal: bool = False) -> bool:
        """Return whether the queue has room for another read request from this client.

        The limit is doubled for lease renewals, so that waiting reads cannot crowd them out.
        """
        postponed = (
            self._postponed_counts.get(self._account_of(client), 0) if self._postponed_counts else 0
        )
        reads_max = self._reads_max * (1 + is_renewal)
        return self.waiting < reads_max and postponed < POSTPONED_PER_CLIENT_MAX

    def add(self, read: WaitingRead, *, lease: bool) -> None:
        """Add a read to the next batch that will share one Raft ReadIndex request.

        If `lease` is set, Raft may rely on the leader lease instead of contacting a quorum.
        """
        self.waiting += 1
        self._unbatched.setdefault(lease, []).append(read)

    def add_with_index(self, read: WaitingRead, read_index: int) -> None:
        """Queue a read to run once `read_index` is applied, skipping the ReadIndex protocol."""
        self.waiting += 1
        self._stale.append((read_index, [read]))

    def start_batches(self, now_ms: int) -> list[tuple[int, bool]]:
        """Group the new reads into batches, and return one ReadIndex request per batch for Raft.

        Each request is `(batch ID, whether Raft may use the leader lease)`. While Raft has not
        answered an earlier request, new reads are held back for up to `BATCH_MS_MAX` milliseconds.
        """
        if self._batches and now_ms - self._batch_started_ms < BATCH_MS_MAX:
            return []
        started = []
        for lease, reads in self._unbatched.items():
            self._context += 1
            self._batches[self._context] = reads
            self._batch_started_ms = now_ms
            started.append((self._context, lease))
        self._unbatched.clear()
        return started

    def on_read_index(
        self,
        context: int,
        read_index: int,
        may_overtake: Callable[[ReadRequest], bool] | None = None,
    ) -> None:
        """Record Raft's read index for the batch of reads whose ID is `context`.

        The reads are served once the state machine has applied that index, except for those that
        satisfy `may_overtake`, which are served at once.
        """
        reads = self._batches.pop(context)
        if may_overtake is not None:
            self._stale.append((0, [read for read in reads if may_overtake(read.request)]))
            reads = [read for read in reads if not may_overtake(read.request)]
        self._indexed.append((read_index, reads))

    def indexed_clients(self) -> set[bytes]:
        """Return the connection IDs of the queued reads that already have a Raft read index."""
        return {read.client for _, reads in self._indexed for read in reads}

    def all(self) -> list[WaitingRead]:
        """Return all waiting reads. This partly drains the queue, so discard it afterwards."""
        indexed = [reads for _, reads in (*self._indexed, *self._stale)]
        batches = [*self._unbatched.values(), *self._batches.values(), *indexed]
        postponed = [read for _, read in self._postponed.take(self._postponed.cost)]
        return [read for reads in batches for read in reads] + postponed

    def on_refused(self, context: int) -> list[WaitingRead]:
        """Remove and return a batch of reads whose ReadIndex request Raft has refused.

        `context` is the batch's ID.
        """
        reads = self._batches.pop(context)
        self.waiting -= len(reads)
        return reads

    def serve(
        self,
        applied_index: int,
        execute: Callable[[bytes, ReadRequest], int],
        steps_max: int,
        *,
        is_cooling_down: bool = False,
    ) -> bool:
        """Run the reads whose read index has been applied, by passing them to `execute`.

        `execute` returns the cost of a read, roughly in keys visited. If the reads cost more than
        `steps_max`, each user gets an equal share, and the remaining reads are postponed. Without
        authentication, each connection counts as a user.

        Returns:
            Whether one user is monopolizing the server: one request exceeded `steps_max`, or all
            postponed reads belong to one user. The caller then passes `is_cooling_down` for a
            while, which holds back the reads of users who already have postponed ones.
        """
        if not (self._indexed or self._stale or self._postponed_counts):
            return False
        ready: deque[WaitingRead] = deque()
        for queue in (self._indexed, self._stale):
            while queue and queue[0][0] <= applied_index:
                ready += queue.popleft()[1]
        if is_cooling_down:
            busy = self._postponed_counts
            behind = deque(read for read in ready if self._account_of(read.client) in busy)
            ready = deque(read for read in ready if self._account_of(read.client) not in busy)
            self._postpone(behind)
        elif self._postponed_counts or (
            len(ready) > 1
            and OPERATION_STEPS * sum([len(read.request.operations) for read in ready]) > steps_max
        ):
            self._postpone(ready)
        steps = work = 0
        while steps < steps_max:
            if not ready and (is_cooling_down or not self._postponed_counts):
                break
            client, request = ready.popleft() if ready else self._next_postponed()
            self.waiting -= 1
            work = execute(client, request) + OPERATION_STEPS * len(request.operations)
            steps += work
        self._postpone(ready)
        return work > steps_max or (steps >= steps_max and len(self._postponed_counts) == 1)

    def _postpone(self, reads: deque[WaitingRead]) -> None:
        while reads:
            client, request = read = reads.popleft()
            is_heavy = request.operations and cost_of(request.operations[0]) is Cost.HEAVY
            cost = HEAVY_COST if is_heavy else len(request.operations) or 1
            account = self._account_of(client)
            self._postponed.add(account, cost, (account, read))
            self._postponed_counts[account] = self._postponed_counts.get(account, 0) + 1

    def _next_postponed(self) -> WaitingRead:
        ((account, read),) = self._postponed.take(1)
        if remaining := self._postponed_counts.pop(account) - 1:
            self._postponed_counts[account] = remaining
        return read


def split_values(values: tuple[Any, ...], size: int) -> Iterator[tuple[int, tuple[Any, ...], int]]:
    """Split a large read response into several messages.

    `size` is the total size of `values` in bytes. For each message, yield the index of its first
    value, its values and its size.
    """
    if size <= PART_BYTES_MAX:
        yield 0, values, size
        return
    offset = part_size = 0
    for index, value in enumerate(values):
        value_size = approximate_size(value)
        if index > offset and part_size + value_size > PART_BYTES_MAX:
            yield offset, values[offset:index], part_size
            offset, part_size = index, 0
        part_size += value_size
    yield offset, values[offset:], part_size


def _refusal(operation: Operation, machine: StateMachine) -> tuple[ErrorCode, int] | None:
    """Return the error result if this region of a sharded space must refuse a read, or else None.

    The result is `(error code, 0)`, where 0 means that the error has no numeric detail.

    A region that has been split refuses reads of the current state, but still serves past
    revisions. This is checked after the read index is applied, so a read cannot miss a write that
    one of the new regions has already accepted.
    """
    assert machine.shard is not None
    if code := region_error(operation, machine.shard):
        return code, 0
    if not machine.is_sealed:
        return None
    command = decode(operation)
    revision = command.after + 1 if isinstance(command, Changes) else revision_of(operation)
    return None if 0 < revision <= machine.revision else (ErrorCode.REGION_SEALED, 0)


def _execute(command: Command, view: View) -> Any:  # noqa: ANN401 - any command's result
    """Run a read command, and return its result in the format that is sent to clients.

    An error is returned as a tuple that starts with the error code. To avoid ambiguity, a
    successful result that is a tuple gets the code OK prepended.
    """
    try:
        value = command.apply(view)
    except Rejected as rejected:
        return rejected.code, rejected.limit
    return value if type(value) is bytes else _wire_format(value)


def _is_error(value: object) -> bool:
    return type(value) is tuple and value[0] != _OK


def _wire_format(value: Any) -> Any:  # noqa: ANN401 - any command's result
    return (_OK, *value) if isinstance(value, tuple) else value
