"""Batches write requests into log entries and tracks them until they commit.

A request is first *queued*, then *proposed* to Raft, then *appended* at a log index, and it is
answered when that index commits with the same term.

One batch is in flight at a time, and requests that arrive meanwhile form the next one. From 64
clients on, that raises throughput by half (decision 0007), while a single client's request is still
proposed immediately. If more is queued than a batch can hold, each *account* gets an equal share: a
user if authentication is enabled, and otherwise a connection.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from heapq import heappop, heappush
from math import inf
from typing import Generic, NamedTuple, TypeVar

from ...messages.payload import PAYLOAD_BYTES_MAX, REQUESTS_MAX, LogRequest
from .host import WriteBudget

T = TypeVar("T")

BATCH_MS_MAX = 50
"""The longest that a batch of writes waits for the previous batch to commit.

After this time the batch is proposed anyway, so a slow network or disk does not stall it.
"""

BATCH_COST_MAX = 1024 * 1024
"""The limit for the total cost of the writes in flight: their bytes plus a per-write overhead.

The last request may exceed the limit. A whole batch is handled in one event loop iteration. Batches
of 64 MiB kept leaders from sending heartbeats for longer than an election timeout.
"""

SHARED_COST_MAX = BATCH_COST_MAX // 8
"""The limit on a batch's cost, per client with pending writes, while several clients are active.

The cost is the batch's bytes plus a per-write overhead. Each write waits for the batch in flight,
so one client's large batches would otherwise delay all other clients.
"""

SMALL_COST_MAX = 8_192
"""When several clients are active, requests up to this cost may be proposed before larger ones."""

BULK_COST_MIN, COOLDOWN_FACTOR_MAX, COOLDOWN_MS_MAX = 131_072, 4, 250
"""Throttles a client that sends bulk requests while other clients frequently send small ones.

After a request that costs at least BULK_COST_MIN, the client's next write is delayed. The delay is
the time that the request took, once for every BULK_COST_MIN of its cost, within the two maxima.
"""

OPERATION_COST = 512
"""The fixed overhead, in bytes, that each write counts toward a batch's size limit.

This limits a batch to about 1,600 small writes.
"""

RANKS_MAX = 100_000
"""When a fair queue tracks more than this many clients, it drops the state of the idle ones."""

MISSING_SHARE_MAX = 1 / 20
"""A batch stops waiting for more writes once at most this fraction of its clients is missing.

A client is missing if it is expected to write again but has not done so (see `BatchDelay`).
"""

FEW_MISSING_SHARE = 1 / 8
"""The threshold below which a delayed batch waits only 1 ms for the next write.

The short wait applies once at most this fraction of the expected clients has yet to write.
"""

CLIENTS_PER_MS = 16
"""Determines how long a delayed batch waits for the next write to arrive.

The wait in milliseconds is the number of expected clients divided by CLIENTS_PER_MS, or the
previous batch's commit latency if that is longer.
"""

DELAY_MS = 10
"""The longest that a batch waits for more writes, unless commits are slow.

The limit is the larger of DELAY_MS and twice the previous batch's commit latency. A write that
misses the batch waits for a whole commit, so slow commits justify a longer delay.
"""

COMMIT_MS_MAX = 20
"""The cap on the commit latency that is used to compute how long a batch waits for more writes."""

LARGE_BATCH_BYTES = 65_536
"""A batch of this size is never delayed, because its per-entry overhead is already negligible."""

SLOW_CLIENTS_MAX = 4_096
"""The size limit for the table of slow clients, which batches do not wait for.

The table is cleared when it would exceed this size.
"""

SKIPPED_MAX = 64
"""After a client misses a batch, at most this many following batches skip waiting for it."""


class Pending(NamedTuple):
    """A request that is waiting for its response."""

    client: bytes
    session: int  # 0 for OpenSession
    number: int  # the first sequence number, or OpenSession's request ID
    size: int  # in memory
    cost: int  # its share of a batch, in bytes
    account: bytes = b""  # the user whose share it uses; empty if that is the connection's own


Batch = list[tuple[Pending, LogRequest]]


_Appended = tuple[int, int, tuple[Pending, ...]]
"""A batch that Raft has appended to the log: (term, proposal ID, requests)."""


@dataclass(slots=True)
class _Cooldown:
    """A pause in accepting writes from a client that has sent a very large write request.

    The pause keeps that client (a user or a connection) from delaying other clients' small writes.
    """

    account: bytes = b""
    started_ms: int = 0
    factor: float = 0
    until_ms: int = 0  # 0 while that request is in flight
    held: Batch = field(default_factory=list)


class Proposals:
    """A region's pending write requests, from when they are queued until they are answered.

    Args:
        budget: The node-wide limit on their memory.
        client_requests_max: The limit on their number per user, or per anonymous connection.
    """

    def __init__(self, budget: WriteBudget, client_requests_max: int) -> None:
        self.is_delayed = False  # the next batch is waiting briefly for more requests
        self.last_proposed = self.last_applied = 0  # proposal numbers
        self._budget = budget
        self._client_requests_max = client_requests_max
        self._new: Batch = []
        self._overflow: FairQueue[tuple[Pending, LogRequest]] = FairQueue()  # from earlier turns
        self._proposed: dict[int, tuple[Pending, ...]] = {}  # by proposal number
        self._appended: dict[int, _Appended] = {}  # by index
        self._bytes = 0
        self._cost = 0
        self._count_by_client: dict[bytes, int] = {}
        self._count_by_account: Counter[bytes] = Counter()  # only of users
        self._delay = BatchDelay()
        self._answered: set[bytes] = set()  # the clients of batches committed since the last one
        self._proposed_at_ms = 0
        self._small_went_ahead = False
        self._cooldown = _Cooldown()
        self._member_changes: list[Pending] = []  # the queued requests that change the membership

    @property
    def queued(self) -> int:
        """The number of requests that have not been proposed yet."""
        return len(self._new) + (len(self._overflow) if self._overflow.cost else 0)

    @property
    def clients(self) -> Collection[bytes]:
        """The connections that are waiting for a response."""
        return self._count_by_client.keys()

    @property
    def is_idle(self) -> bool:
        """Whether no write request is queued or waiting to be committed."""
        return not (self._count_by_client or self._proposed or self._appended)

    def has_capacity(self, client: bytes, size: int, account: bytes = b"") -> bool:
        """Return whether another write request of `size` bytes fits within the queue's limits.

        The number of pending requests is limited per `account` (the authenticated user) if one is
        given, and otherwise per `client` connection.
        """
        count = self._count_by_account[account] if account else self._count_by_client.get(client, 0)
        is_below_limit = count < self._client_requests_max
        # All regions share the budget, and one that has lost its quorum can use all of it. A region
        # with no pending requests ignores the budget, so that its writes are not blocked as well.
        return is_below_limit and (not self._bytes or self._budget.has_capacity(size))

    def add(self, pending: Pending, request: LogRequest) -> None:
        """Queue a request for the next batch."""
        self._budget.add(pending.size)
        self._bytes += pending.size
        self._count_by_client[pending.client] = self._count_by_client.get(pending.client, 0) + 1
        if pending.account:
            self._count_by_account[pending.account] += 1
        if self._cooldown.until_ms and self._cooldown.account == (
            pending.account or pending.client
        ):
            self._cooldown.held.append((pending, request))
        else:
            self._cost += pending.cost
            self._new.append((pending, request))

    def on_member_change(self, pending: Pending) -> None:
        """Remember that a queued request changes the membership; see `take_member_changes`."""
        self._member_changes.append(pending)

    def take_member_changes(self, batch: Batch) -> bool:
        """Return whether a batch that is about to be proposed contains a membership change.

        This also removes the batch's requests from the list of queued membership changes.
        """
        count = len(self._member_changes)
        for pending, _ in batch if count else ():
            if pending in self._member_changes:
                self._member_changes.remove(pending)
        return len(self._member_changes) < count

    def on_request(self, client: bytes) -> None:
        """Record that a request from `client` has arrived.

        A write batch may be delayed for clients that are expected to write again. This ends the
        wait for `client`.
        """
        self._delay.on_request(client)

    def is_batch_due(self, now_ms: int) -> bool:
        """Return whether it is time to propose the next batch of writes to Raft.

        A batch waits for the previous batch to commit, for at most BATCH_MS_MAX. It may also wait
        briefly for clients that are expected to write again (see `BatchDelay`).
        """
        self.is_delayed = False
        if self._cooldown.account:
            self._update_cooldown(now_ms)
        if self._proposed or self._appended:
            return now_ms - self._proposed_at_ms >= BATCH_MS_MAX
        if self._answered:
            commit_ms = min(now_ms - self._proposed_at_ms, COMMIT_MS_MAX)
            self._delay.start(self._answered, self._count_by_client, now_ms, commit_ms)
            self._answered = set()
        if self._new or self._overflow.cost:
            self.is_delayed = self._delay.should_wait(self._bytes, now_ms)
        return not self.is_delayed

    def take_batches(
        self, now_ms: int, *, is_shared: bool = False, is_contended: bool = False
    ) -> Iterator[Batch]:
        """Dequeue the write requests to propose now, and yield them in batches, one per log entry.

        Args:
            now_ms: The current time.
            is_shared: Whether several clients are active. If so, batches are smaller and small
                requests may go first.
            is_contended: Whether requests from different clients have recently been interleaved. If
                so, a client that sends a very large request has its next requests delayed.
        """
        requests = self._dequeue(is_shared=is_shared)
        if requests:
            self._proposed_at_ms = now_ms
            self._answered.clear()  # these clients had their chance to join
        batch: Batch = []
        size = 0
        for pending, request in requests:
            if is_contended and pending.cost >= BULK_COST_MIN and not self._cooldown.account:
                factor = min(COOLDOWN_FACTOR_MAX, pending.cost / BULK_COST_MIN)
                self._cooldown = _Cooldown(pending.account or pending.client, now_ms, factor)
            if batch and (size + pending.size > PAYLOAD_BYTES_MAX or len(batch) == REQUESTS_MAX):
                yield batch
                batch, size = [], 0
            batch.append((pending, request))
            size += pending.size
        if batch:
            yield batch

    def on_proposed(self, batch: Batch) -> int:
        """Record that a batch of writes is being proposed to Raft, and return an ID for it."""
        self.last_proposed += 1
        self._proposed[self.last_proposed] = tuple([pending for pending, _ in batch])
        return self.last_proposed

    def on_appended(self, number: int, term: int, index: int) -> None:
        """Record where Raft appended a proposal."""
        if number in self._proposed:
            self._appended[index] = term, number, self._proposed.pop(number)

    def on_refused(self, number: int) -> tuple[Pending, ...]:
        """Remove and return the requests in proposal `number`, which Raft did not append."""
        return self._release(self._proposed.pop(number, ()))

    def on_committed(self, index: int, term: int) -> tuple[tuple[Pending, ...], bool]:
        """Remove the requests that this node proposed at `index`, now that the index is committed.

        `term` is the term of the committed entry. Return `(requests, is_ours)`, where `is_ours` is
        False if another leader's entry replaced this node's proposal.
        """
        if index not in self._appended:
            return (), True
        our_term, number, requests = self._appended.pop(index)
        if our_term == term:
            self.last_applied = number
            self._answered.update([pending.client for pending in requests])
        return self._release(requests), our_term == term

    def drop_queued(self) -> tuple[Pending, ...]:
        """Remove and return the requests that were never proposed."""
        self._end_cooldown()
        queued = self._overflow.take(self._overflow.cost) + self._new
        self._new, self._member_changes = [], []
        self._delay = BatchDelay()
        return self._release(tuple(pending for pending, _ in queued))

    def drop_in_flight(self) -> tuple[Pending, ...]:
        """Remove and return all requests that were proposed to Raft but are not committed yet.

        The outcome of these requests is unknown.
        """
        groups = [*self._proposed.values(), *(group for *_, group in self._appended.values())]
        self._proposed.clear()
        self._appended.clear()
        return self._release(tuple(pending for group in groups for pending in group))

    def _update_cooldown(self, now_ms: int) -> None:
        cooldown = self._cooldown
        if cooldown.until_ms:
            if now_ms >= cooldown.until_ms:
                self._end_cooldown()
        elif not (self._proposed or self._appended):
            queued, self._new = self._overflow.take(self._overflow.cost) + self._new, []
            for each in queued:
                is_held = (each[0].account or each[0].client) == cooldown.account
                (cooldown.held if is_held else self._new).append(each)
            self._cost -= sum(pending.cost for pending, _ in cooldown.held)
            cooldown.until_ms = now_ms + min(
                COOLDOWN_MS_MAX, round(cooldown.factor * (now_ms - cooldown.started_ms))
            )
            if any(pending.cost >= BULK_COST_MIN for pending, _ in self._new):
                self._end_cooldown()

    def _end_cooldown(self) -> None:
        self._cost += sum(pending.cost for pending, _ in self._cooldown.held)
        self._new += self._cooldown.held
        self._cooldown = _Cooldown()

    def _dequeue(self, *, is_shared: bool) -> Batch:
        new, self._new = self._new, []
        cost_max = BATCH_COST_MAX
        if is_shared:
            clients = len(self._count_by_account or self._count_by_client)
            cost_max = min(cost_max, SHARED_COST_MAX * clients)
        if self._cost <= cost_max and not self._overflow.cost:
            return new
        for pending, request in new:
            self._overflow.add(pending.account or pending.client, pending.cost, (pending, request))
        cost_max -= self._cost - self._overflow.cost  # the cost in flight
        may_go_ahead = is_shared and not self._small_went_ahead  # or large requests could starve
        small = self._overflow.take(cost_max, SMALL_COST_MAX) if may_go_ahead else []
        self._small_went_ahead = bool(small)
        return small or self._overflow.take(cost_max)

    def _release(self, requests: tuple[Pending, ...]) -> tuple[Pending, ...]:
        released_bytes = 0
        for client, _, _, size, cost, account in requests:
            if account:
                self._count_by_account[account] -= 1
                if not self._count_by_account[account]:
                    del self._count_by_account[account]
            released_bytes += size
            self._cost -= cost
            if remaining := self._count_by_client[client] - 1:
                self._count_by_client[client] = remaining
            else:
                del self._count_by_client[client]
        self._bytes -= released_bytes
        self._budget.add(-released_bytes)
        return requests


class FairQueue(Generic[T]):
    """A weighted fair queue, which keeps one busy client from starving the others.

    Each item has a cost. An item's rank is the rank of the same client's previous item plus that
    cost, and the lowest rank is dequeued first. Small items therefore overtake other clients' large
    items. A client that was idle starts at the current rank, so it cannot save up credit.
    """

    def __init__(self) -> None:
        self.cost = 0  # of all queued items
        self._heap: list[tuple[int, int, int, T]] = []  # rank, arrival number, cost, item
        self._last_rank: dict[bytes, int] = {}  # by client
        self._current_rank = 0
        self._arrivals = 0

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, client: bytes, cost: int, item: T) -> None:
        """Queue an item behind the other items of its client."""
        self._arrivals += 1
        self.cost += cost
        rank = max(self._current_rank, self._last_rank.get(client, 0)) + cost
        self._last_rank[client] = rank
        heappush(self._heap, (rank, self._arrivals, cost, item))

    def take(self, cost_max: int, item_cost_max: float = inf) -> list[T]:
        """Dequeue items until their total cost reaches `cost_max`.

        The last item may exceed the limit, so that large items do not starve. Dequeuing also stops
        before an item that costs more than `item_cost_max`.
        """
        items: list[T] = []
        while self._heap and cost_max > 0 and self._heap[0][2] <= item_cost_max:
            rank, _, cost, item = heappop(self._heap)
            self._current_rank = max(self._current_rank, rank - cost)
            self.cost -= cost
            cost_max -= cost
            items.append(item)
        if not self._heap:
            self._last_rank.clear()
        elif len(self._last_rank) > RANKS_MAX:
            ranks = self._last_rank.items()
            self._last_rank = {client: rank for client, rank in ranks if rank > self._current_rank}
        return items


class BatchDelay:
    """Delays a batch of writes briefly, so that more clients can join the batch.

    Many clients send their next write as soon as they get a response. Without the delay, such a
    write just misses the next batch and has to wait for the one after it. The delay gives 50% more
    puts per second with two clients, and 25% more with 16 (decision 0017).
    """

    def __init__(self) -> None:
        self._recent: tuple[set[bytes], set[bytes]] = (set(), set())  # clients of the last batches
        self._slow: dict[bytes, SkipBackoff] = {}
        self._missing: set[bytes] = set()
        self._expected = 0
        self._is_waiting = False
        self._has_new_request = False
        self._deadline_ms = self._last_request_ms = self._silence_ms_max = 0

    def start(
        self, answered: set[bytes], queued: Collection[bytes], now_ms: int, commit_ms: int
    ) -> None:
        """Start delaying the next batch of writes, so that clients have time to join it.

        The batch waits for the clients in `answered`, which just got a response, except those in
        `queued`, which have already sent another write. `commit_ms` is how long the previous batch
        took to commit, and bounds the delay.
        """
        previous, before_previous = self._recent
        self._recent = answered, previous
        self._is_waiting = False
        if len(answered) + len(queued) == 1:
            return
        # Wait only for frequent writers: those that were also in one of the two batches before.
        regulars = answered.intersection(previous | before_previous).difference(queued)
        self._missing = {
            client
            for client in regulars
            if client not in self._slow or self._slow[client].should_try()
        }
        self._expected = len(self._missing) + len(queued)
        self._is_waiting = bool(self._missing) and self._expected > 1
        self._has_new_request = False
        self._last_request_ms, self._deadline_ms = now_ms, now_ms + max(DELAY_MS, 2 * commit_ms)
        self._silence_ms_max = max(self._expected // CLIENTS_PER_MS, commit_ms)

    def on_request(self, client: bytes) -> None:
        """Record that a write from `client` has arrived.

        The next batch of writes is delayed for clients that are expected to write again. This
        client no longer holds it up.
        """
        if client in self._missing:
            self._missing.remove(client)
            self._slow.pop(client, None)
            self._has_new_request = True

    def should_wait(self, size: int, now_ms: int) -> bool:
        """Return whether the next batch of writes should keep waiting for more clients to join.

        `size` is the batch's current size in bytes. Call this every millisecond.
        """
        if not self._is_waiting:
            return False
        missing, silence_ms = len(self._missing), now_ms - self._last_request_ms
        silence_ms_max = self._silence_ms_max
        if self._has_new_request and silence_ms <= silence_ms_max + 1:  # else it came too late
            self._last_request_ms, silence_ms = now_ms, 0
        self._has_new_request = False
        if missing <= FEW_MISSING_SHARE * self._expected:
            silence_ms_max = 0
        if missing <= MISSING_SHARE_MAX * self._expected or size >= LARGE_BATCH_BYTES:
            self._is_waiting = False
        elif silence_ms > silence_ms_max or now_ms >= self._deadline_ms:
            self._is_waiting = False
            self._mark_missing_as_slow()
        if not self._is_waiting:
            self._missing = set()
        return self._is_waiting

    def _mark_missing_as_slow(self) -> None:
        if len(self._slow) + len(self._missing) > SLOW_CLIENTS_MAX:
            self._slow.clear()
        for client in self._missing:
            self._slow.setdefault(client, SkipBackoff()).on_failure()


class SkipBackoff:
    """An exponential backoff that skips attempts instead of waiting for some time.

    After each failure it skips twice as many attempts (1, 2, 4, ...), up to SKIPPED_MAX.
    """

    def __init__(self) -> None:
        self._remaining_skips = 0
        self._next_skips = 1

    def should_try(self) -> bool:
        """Return whether to try now, or False to skip this attempt because of a recent failure."""
        if self._remaining_skips:
            self._remaining_skips -= 1
            return False
        return True

    def on_failure(self) -> None:
        """Back off after a failure: make the next few calls of `should_try` return False.

        The number of such calls doubles with each failure, up to `SKIPPED_MAX`.
        """
        self._remaining_skips = self._next_skips
        self._next_skips = min(2 * self._next_skips, SKIPPED_MAX)
