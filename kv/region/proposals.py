"""Changes on their way through the log: which request lies in which entry, and how much may wait.

gathered   requests for the next batch
unplaced   proposed to Raft, which has not said at which index
placed     at an index; answered when that index is committed with our term

One batch is on its way at a time. What clients send meanwhile gathers and is the next one, so that
the work of threads, sockets and disks for an entry is shared: from 64 clients on that gives half as
many writes again (docs/decisions, batches). A lone client's request leaves at once.

If more waits than one batch may hold, each client gets the same share of it, whatever it sends.
"""

from collections.abc import Iterator
from heapq import heappop, heappush
from typing import Generic, NamedTuple, TypeVar

from ...messages.payload import PAYLOAD_BYTES_MAX, REQUESTS_MAX, LogRequest
from .batch_delay import BatchDelay

BATCH_MS_MAX = 50
"""A batch holds up the next one for no longer: the majority may be distant, or a disk slow."""

BATCH_COST_MAX = 1024 * 1024
"""The most that writes in flight may cost, plus one request; the rest waits for its turn.

An actor handles what waits in one turn and hears nobody meanwhile: 64 MiB at once kept leaders from
sending heartbeats for longer than an election timeout, again and again.
"""

OPERATION_COST = 512
"""An operation takes as long as so many bytes of a value: some 1,600 small ones fill a batch."""

RANKS_MAX = 100_000
"""Clients remembered by a fair queue, before it forgets those that have nothing to wait for."""


class Waiting(NamedTuple):
    """A request whose answer is due: to which client, and what a refusal of it must name."""

    client: bytes
    session: int
    number: int
    size: int
    cost: int  # its part of a batch, in bytes


class Placed(NamedTuple):
    """Requests that share an entry, and the term it was proposed in."""

    term: int
    requests: tuple[Waiting, ...]


Gathered = list[tuple[Waiting, LogRequest]]
Item = TypeVar("Item")


class FairQueue(Generic[Item]):
    """Queues the items that found no room at once, and gives each client an equal share.

    An item's rank is what its client will have been served by then, and the lowest rank leaves
    first (weighted fair queueing). So small items pass large ones of other clients. A client that
    was away begins where the others are, and is not owed anything.
    """

    def __init__(self) -> None:
        self.cost = 0  # of all items
        self._heap: list[tuple[int, int, int, bytes, Item]] = []  # rank, number, cost, client
        self._ranks: dict[bytes, int] = {}  # of each client's last item
        self._begin = 0  # the rank from which a client begins
        self._number = 0  # keeps equal ranks in order

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, client: bytes, cost: int, item: Item) -> None:
        """Queue an item behind the other items of its client."""
        self._number += 1
        self.cost += cost
        rank = self._ranks[client] = max(self._begin, self._ranks.get(client, 0)) + cost
        heappush(self._heap, (rank, self._number, cost, client, item))

    def take(self, cost_max: int) -> list[Item]:
        """Take the next items; the last may exceed the bound, so that a large one is served too."""
        taken: list[Item] = []
        while self._heap and cost_max > 0:
            rank, _, cost, _, item = heappop(self._heap)
            self._begin = max(self._begin, rank - cost)
            self.cost -= cost
            cost_max -= cost
            taken.append(item)
        if not self._heap:
            self._ranks.clear()
        elif len(self._ranks) > RANKS_MAX:
            self._ranks = {at: rank for at, rank in self._ranks.items() if rank > self._begin}
        return taken


class Proposals:
    """Every request that was let in and not answered, exactly once in one of the three places."""

    def __init__(self, bytes_max: int, client_requests_max: int) -> None:
        self._bytes_max = bytes_max
        self._client_requests_max = client_requests_max
        self._gathered: Gathered = []
        self._queue: FairQueue[tuple[Waiting, LogRequest]] = FairQueue()  # gathered earlier
        self._unplaced: dict[int, tuple[Waiting, ...]] = {}
        self._placed: dict[int, Placed] = {}
        self.bytes_waiting = 0
        self._cost_waiting = 0
        self._requests_of: dict[bytes, int] = {}
        self.is_delayed = False  # the next batch waits a moment for more requests
        self._delay = BatchDelay()
        self._answered: set[bytes] = set()  # clients of the batches that are settled by now
        self._left_ms = 0  # when the last batch left

    @property
    def gathered(self) -> int:
        """Requests that wait for the next batch."""
        return len(self._gathered) + len(self._queue)

    @property
    def is_idle(self) -> bool:
        """Whether nothing waits or is on its way."""
        return not (self.gathered or self._unplaced or self._placed)

    def may_leave(self, now_ms: int) -> bool:
        """Whether the next batch may leave: the last one is settled, and nothing delays it."""
        self.is_delayed = False
        if self._unplaced or self._placed:
            return now_ms - self._left_ms >= BATCH_MS_MAX
        if self._answered:
            self._delay.begin(self._answered, self._requests_of, now_ms)
            self._answered = set()
        if self.gathered:
            self.is_delayed = self._delay.is_due(self.bytes_waiting, now_ms)
        return not self.is_delayed

    def on_request(self, client: bytes) -> None:
        """A client asks for something, be it no write: no batch waits for it any more."""
        self._delay.on_request(client)

    def has_room(self, client: bytes, size: int) -> bool:
        """Whether one more request may wait; beyond either bound the clerk is told to back off.

        Where nothing waits any request may: one larger than the bound would else be refused always.
        """
        fits = not self.bytes_waiting or self.bytes_waiting + size <= self._bytes_max
        return fits and self._requests_of.get(client, 0) < self._client_requests_max

    def gather(self, waiting: Waiting, request: LogRequest) -> None:
        """Let it in; it leaves with the next batch."""
        self.bytes_waiting += waiting.size
        self._cost_waiting += waiting.cost
        self._requests_of[waiting.client] = self._requests_of.get(waiting.client, 0) + 1
        self._gathered.append((waiting, request))

    def next_batch(self, now_ms: int) -> Iterator[Gathered]:
        """The requests of the next batch, in as few entries as their bounds allow."""
        batch = self._take_batch()
        if batch:
            self._left_ms = now_ms
            self._answered.clear()  # these clients had the chance to be in it
        entry: Gathered = []
        size = 0
        for waiting, request in batch:
            is_full = size + waiting.size > PAYLOAD_BYTES_MAX or len(entry) == REQUESTS_MAX
            if entry and is_full:
                yield entry
                entry, size = [], 0
            entry.append((waiting, request))
            size += waiting.size
        if entry:
            yield entry

    def propose(self, number: int, entry: Gathered) -> None:
        """This entry was proposed under that number."""
        self._unplaced[number] = tuple([waiting for waiting, _ in entry])

    def place(self, number: int, term: int, index: int) -> None:
        """It lies at that index, unless another term overwrites it."""
        if number in self._unplaced:
            self._placed[index] = Placed(term, self._unplaced.pop(number))

    def refused(self, number: int) -> tuple[Waiting, ...]:
        """Raft did not take that proposal: the requests to be refused."""
        return self._settled(self._unplaced.pop(number, ()))

    def committed(self, index: int, term: int) -> tuple[tuple[Waiting, ...], bool]:
        """The requests in that entry, and whether it is the one that was proposed here."""
        placed = self._placed.pop(index, None)
        if placed is None:
            return (), True
        is_ours = placed.term == term
        if is_ours:
            self._answered.update([waiting.client for waiting in placed.requests])
        return self._settled(placed.requests), is_ours

    def drop_gathered(self) -> tuple[Waiting, ...]:
        """Leadership is lost: the requests that were never proposed."""
        gathered = self._queue.take(self._queue.cost) + self._gathered
        self._gathered = []
        self._delay = BatchDelay()
        return self._settled(tuple(waiting for waiting, _ in gathered))

    def abandon(self) -> tuple[Waiting, ...]:
        """Leadership is lost: the proposed requests, of which nobody knows what becomes of them."""
        unplaced = [waiting for requests in self._unplaced.values() for waiting in requests]
        placed = [waiting for found in self._placed.values() for waiting in found.requests]
        self._unplaced.clear()
        self._placed.clear()
        return self._settled((*unplaced, *placed))

    def _take_batch(self) -> Gathered:
        """What was gathered, or a fair part of it if not all may be on its way together."""
        gathered, self._gathered = self._gathered, []
        if self._cost_waiting <= BATCH_COST_MAX and not self._queue:
            return gathered
        for waiting, request in gathered:
            self._queue.add(waiting.client, waiting.cost, (waiting, request))
        on_their_way = self._cost_waiting - self._queue.cost
        return self._queue.take(BATCH_COST_MAX - on_their_way)

    def _settled(self, requests: tuple[Waiting, ...]) -> tuple[Waiting, ...]:
        for waiting in requests:
            self.bytes_waiting -= waiting.size
            self._cost_waiting -= waiting.cost
            left = self._requests_of[waiting.client] - 1
            if left:
                self._requests_of[waiting.client] = left
            else:
                del self._requests_of[waiting.client]
        return requests
