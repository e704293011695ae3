"""Batches write requests into log entries and tracks them until they commit.

A request is first *queued*, then *proposed* to Raft, then *appended* at a log index, and it is
answered when that index commits with the same term.

Requests that arrive while a batch is in flight form the next one, which follows within a few
milliseconds. From 64 clients on, that raises throughput by half (decision 0007), while a single
client's request is still proposed immediately. If more is queued than may be in flight, each
*account* gets an equal share: a user if authentication is enabled, and otherwise a connection.
"""

from collections.abc import Callable, Collection
from operator import attrgetter

from msgspec import Struct

from ...messages.payload import PAYLOAD_BYTES_MAX, REQUESTS_MAX, LogRequest
from ..fair_queue import FairQueue
from ..shares import Shares
from ..timers import NEVER_MS
from .batch_delay import BatchDelay, wait_ms_after

BATCH_COST_MAX = 1024 * 1024
"""The limit for the total cost of the writes in flight: their bytes plus a per-write overhead.

The last request may exceed the limit. A whole batch is handled in one turn. Batches of 64 MiB kept
leaders from sending heartbeats for longer than an election timeout.
"""

OPERATION_COST = 512
"""The fixed overhead, in bytes, that each write counts toward a batch's size limit.

This limits a batch to about 1,600 small writes.
"""


class Pending(Struct):
    """A request that is waiting for its response."""

    client: bytes
    account: bytes
    session: int  # 0 for OpenSession
    number: int  # the first sequence number, or OpenSession's request ID
    size: int  # in memory
    cost: int  # its share of a batch, in bytes
    request: LogRequest
    changes_members: bool = False
    frame_bytes: int = 0


Batch = list[Pending]

_IDENTITY = attrgetter("client", "session", "number")


class Proposals:
    """A region's pending write requests, from when they are queued until they are answered.

    Args:
        budget: The node-wide limit on their memory.
        account_requests_max: The limit on their number per account.

    Attributes:
        queued: The number of requests that have not been proposed yet.
    """

    def __init__(self, budget: Shares, account_requests_max: int, delay: BatchDelay) -> None:
        self.queued = 0
        self.last_proposed = self.last_applied = 0  # proposal numbers
        self._queue = FairQueue[Pending]()
        self._delay = delay
        self._budget = budget
        self._account_requests_max = account_requests_max
        self._in_flight: dict[int, Batch] = {}  # by proposal number
        self._appended: dict[int, tuple[int, int]] = {}  # term and proposal number, by log index
        self._bytes = self._cost_in_flight = 0
        self._count_by_client: dict[bytes, int] = {}
        self._count_by_account: dict[bytes, int] = {}
        self._answered: set[bytes] = set()  # the clients of batches committed since the last one
        self._proposed_at_ms = 0
        self._overlap_at_ms = 0  # when the next batch stops waiting for the last one

    @property
    def clients(self) -> Collection[bytes]:
        """The connections that are waiting for a response."""
        return self._count_by_client.keys()

    @property
    def is_idle(self) -> bool:
        """Whether nothing is queued or waiting to be committed."""
        return not (self.queued or self._in_flight)

    @property
    def is_delayed(self) -> bool:
        """Whether requests are queued although no batch is in flight, as `BatchDelay` causes."""
        return self.queued > 0 and not self._in_flight

    def add(self, pending: Pending) -> bool:
        """Queue a request for the next batch. Return False if too many are pending."""
        count = self._count_by_account.get(pending.account, 0)
        # All regions share the budget, and one that has lost its quorum can use up an account's
        # share. A region with no pending requests ignores it, so that it is not blocked as well.
        is_over_budget = self._bytes and not self._budget.allows(pending.account, pending.size)
        if is_over_budget or count >= self._account_requests_max:
            return False
        self._budget.add(pending.account, pending.size)
        self._bytes += pending.size
        self._count_by_account[pending.account] = count + 1
        self._count_by_client[pending.client] = self._count_by_client.get(pending.client, 0) + 1
        self._queue.add(pending.account, pending)
        self.queued += 1
        return True

    def is_batch_due(self, now_ms: int) -> bool:
        """Return whether there are requests to propose now.

        A batch waits for the previous batch to commit, but only briefly. It may also wait
        for clients that are expected to write again (see `BatchDelay`).
        """
        if self._in_flight:
            return self.queued > 0 and now_ms >= self._overlap_at_ms
        if self._answered:
            commit_ms = now_ms - self._proposed_at_ms
            self._delay.start(self._answered, self._count_by_client, now_ms, commit_ms)
            self._answered = set()
        return self.queued > 0 and not self._delay.should_wait(self._bytes, now_ms)

    def take_batches(self, now_ms: int, cost_max: int = BATCH_COST_MAX) -> list[Batch]:
        """Dequeue the requests to propose now, in one batch for each log entry."""
        batches: list[Batch] = []
        size = 0

        def add(pending: Pending) -> int:
            nonlocal size
            size += pending.size
            if not batches or size > PAYLOAD_BYTES_MAX or len(batches[-1]) == REQUESTS_MAX:
                batches.append([])
                size = pending.size
            batches[-1].append(pending)
            self.queued -= 1
            self._cost_in_flight += pending.cost
            return pending.cost

        self._queue.serve(min(cost_max, BATCH_COST_MAX - self._cost_in_flight), add)
        if batches:
            self._proposed_at_ms = now_ms
            self._overlap_at_ms = now_ms + wait_ms_after(len(batches[0]))
            self._answered.clear()  # these clients had their chance to join
            if self.queued:
                self._drop_superseded()
        return batches

    def on_proposed(self, batch: Batch) -> int:
        """Record that a batch is being proposed to Raft, and return its proposal number."""
        self.last_proposed += 1
        self._in_flight[self.last_proposed] = batch
        return self.last_proposed

    def on_appended(self, number: int, term: int, index: int) -> None:
        """Record where Raft appended a proposal."""
        if number in self._in_flight:
            self._appended[index] = term, number

    def on_committed(self, index: int, term: int) -> tuple[Batch, bool]:
        """Remove the requests that this node proposed at `index`, now that the index is committed.

        `term` is the term of the committed entry. Return `(requests, is_ours)`, where `is_ours` is
        False if another leader's entry replaced this node's proposal.
        """
        if index not in self._appended:
            return [], True
        our_term, number = self._appended.pop(index)
        batch = self._release(self._in_flight.pop(number))
        if our_term == term:
            self.last_applied = number
            self._answered.update([pending.client for pending in batch])
        return batch, our_term == term

    def on_refused(self, number: int) -> Batch:
        """Remove and return the requests in proposal `number`, which Raft did not append."""
        return self._release(self._in_flight.pop(number, []))

    def until_batch_ms(self, now_ms: int) -> int:
        """Return how soon to ask `is_batch_due` again, after it has kept requests waiting."""
        if self.is_delayed:
            return 1
        if self._cost_in_flight >= BATCH_COST_MAX:
            return NEVER_MS  # only a commit makes room
        return max(1, self._overlap_at_ms - now_ms)

    def unanswered(self) -> Batch:
        """Return all pending requests."""
        return [each for batch in self._in_flight.values() for each in batch] + self._queue.items()

    def senders(self, index: int, term: int) -> dict[int, bytes]:
        """Return the connection of each session in an entry, if this node proposed that entry."""
        our_term, number = self._appended.get(index, (0, 0))
        batch = self._in_flight.get(number, []) if our_term == term else []
        return {pending.session: pending.client for pending in batch}

    def drop_all(self) -> tuple[Batch, Batch]:
        """Remove and return the queued requests, and those in flight, whose outcome is unknown."""
        queued = self._release(self._queue.items())
        in_flight = self._release([each for batch in self._in_flight.values() for each in batch])
        self._queue = FairQueue()
        self.queued = 0
        self._delay.reset()
        self._in_flight = {}
        self._appended = {}
        self._cost_in_flight = 0
        return queued, in_flight

    def drop_queued(self, is_unwanted: Callable[[Pending], bool]) -> Batch:
        """Remove and return the queued requests for which `is_unwanted` holds."""
        dropped = self._queue.remove(is_unwanted)
        self.queued -= len(dropped)
        self._cost_in_flight += sum(pending.cost for pending in dropped)  # undone by _release
        return self._release(dropped)

    def _drop_superseded(self) -> None:
        """Keep only the latest copy of each queued request, or retries would feed a backlog."""
        latest = {_IDENTITY(pending): pending for pending in self._queue.items()}
        if len(latest) < self.queued:
            self.drop_queued(lambda pending: latest[_IDENTITY(pending)] is not pending)

    def _release(self, batch: Batch) -> Batch:
        for pending in batch:
            self._bytes -= pending.size
            self._budget.add(pending.account, -pending.size)
            self._cost_in_flight -= pending.cost
            if remaining := self._count_by_account.pop(pending.account) - 1:
                self._count_by_account[pending.account] = remaining
            if remaining := self._count_by_client.pop(pending.client) - 1:
                self._count_by_client[pending.client] = remaining
        return batch
