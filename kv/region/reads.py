"""The reads of a KVServer: which index each waits for, and what it is answered.

The reads of a batch share one question to Raft; the reads of watches wait for a change.

Long answers leave in parts that a clerk takes, with a bound on the bytes that wait for a client.
The queue of a connection is bounded in messages only: without a bound in bytes, a client that asks
and does not read would fill this node's memory with answers.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, Protocol

from ...messages.client import (
    LEASE,
    STALE,
    WAIT,
    ClientReply,
    ErrorCode,
    Operation,
    ReadRequest,
    ReadResponse,
)
from ...messages.local import ReadIndexRequest, ReadIndexResponse
from ...messages.payload import UnsupportedFeatureLevel
from ...messages.peer import SYSTEM_REGION
from ..commands import OPERATIONS
from ..commands.command import HEAVY, READ, Keys, Rejected, SizeLimits, Validator, weight
from ..commands.transaction import STEPS_MAX
from ..server.admission import Logins
from ..server.metrics import ServerCounters
from ..state.machine import StateMachine
from .proposals import BATCH_MS_MAX, FairQueue
from .watches import Watches

LEADERLESS_MS_MAX = 1_000
"""A node that has known no leader for so long sends its watchers away."""

ANSWER_BYTES_MAX = 16_777_216
"""The most bytes that one Reads returns; beyond it is TOO_LARGE, and the clerk asks for less."""

TURN_READS_MAX = 4_096
"""Operations that one turn looks up, beside one more request: others wait meanwhile. A turn also
ends when they have taken STEPS_MAX."""

HEAVY_COST = 100
"""In the fair queue, a read of a range costs as much as this many reads of a key."""

DEFERRED_OF_CLIENT_MAX = 8_192
"""Requests of one client that wait for a later turn; its further ones are OVERLOADED."""

LONG_BYTES = 65_536
"""Shorter answers are not counted: a connection's limit on queued messages bounds them."""

PART_BYTES_MAX = 2_097_152
"""The longest part with several values; it must fit into a reply, as a watched revision does."""

UNSENT_BYTES_MAX = 33_554_432
"""Long answers on their way to one client; what would be more is OVERLOADED."""

UNSENT_BYTES_MAX_OF_ALL = 268_435_456
"""Long answers on their way to all clients together."""

Found = tuple[Any, ...]
"""What reads return."""


class Unsent:
    """The bytes of long answers that were handed out and are not known to have left."""

    def __init__(self) -> None:
        self._of_all = 0
        self._of: dict[bytes, int] = {}

    def has_room(self, client: bytes, size: int) -> bool:
        """Whether another answer may be handed out."""
        theirs = self._of.get(client, 0) + size
        return theirs <= UNSENT_BYTES_MAX and self._of_all + size <= UNSENT_BYTES_MAX_OF_ALL

    def add(self, client: bytes, size: int) -> None:
        """Count an answer that was handed to the socket."""
        self._of_all += size
        self._of[client] = self._of.get(client, 0) + size

    def left(self, client: bytes, size: int) -> None:
        """Stop counting an answer: the operating system has it, or it was dropped."""
        self._of_all -= size
        self._of[client] -= size
        if not self._of[client]:
            del self._of[client]


def bytes_of(values: Found) -> int:
    """The bytes of what was found."""
    return sum(map(weight, values))


def parts(values: Found, size: int) -> Iterator[tuple[int, Found, int]]:
    """Split the values into as few parts as fit into replies: each part's first index and size.

    `size` is the size of all values.
    """
    if size <= PART_BYTES_MAX:
        yield 0, values, size
        return
    first = size = 0
    for place, value in enumerate(values):
        length = weight(value)
        if place > first and size + length > PART_BYTES_MAX:
            yield first, values[first:place], size
            first, size = place, 0
        size += length
    yield first, values[first:], size


class WaitingRead(NamedTuple):
    """A clerk and what it asked."""

    client: bytes
    request: ReadRequest


class ReadQueue:
    """Reads that wait: for the next batch, for an index, or for that index to be applied."""

    def __init__(self, reads_max: int) -> None:
        self._reads_max = reads_max
        self.waiting = 0
        self._gathered: dict[bool, list[WaitingRead]] = {}  # by whether a lease will do
        self._asked_ms = 0
        self._asked: dict[int, list[WaitingRead]] = {}
        self._answerable: deque[tuple[int, list[WaitingRead]]] = deque()
        self._late: FairQueue[WaitingRead] = FairQueue()  # answerable, and too many for one turn
        self._late_of: dict[bytes, int] = {}  # by client

    @property
    def are_late(self) -> bool:
        """Whether answerable reads are left for the next turn."""
        return bool(self._late)

    def has_room(self, client: bytes) -> bool:
        """Whether one more may wait; beyond the bound the clerk is told to back off."""
        return (
            self.waiting < self._reads_max and self._late_of.get(client, 0) < DEFERRED_OF_CLIENT_MAX
        )

    def gather(self, reader: WaitingRead, *, lease: bool) -> None:
        """Add a read to the next batch."""
        self.waiting += 1
        self._gathered.setdefault(lease, []).append(reader)

    def wait(self, reader: WaitingRead, read_index: int) -> None:
        """Queue a read whose index is known without a question to Raft."""
        self.waiting += 1
        self._answerable.append((read_index, [reader]))

    def next_batch(self, now_ms: int) -> tuple[bool, ...]:
        """The questions of the next batch, by whether a lease will do.

        None before the last one has its answers, or takes too long.
        """
        if self._asked and now_ms - self._asked_ms < BATCH_MS_MAX:
            return ()
        return tuple(self._gathered)

    def ask(self, context: int, now_ms: int, *, lease: bool) -> None:
        """Ask about all that were gathered, under this context."""
        self._asked[context] = self._gathered.pop(lease)
        self._asked_ms = now_ms

    def found(self, context: int, read_index: int) -> None:
        """These reads may be answered from a state applied that far (R4)."""
        self._answerable.append((read_index, self._asked.pop(context)))

    def not_found(self, context: int) -> list[WaitingRead]:
        """Leadership moved: these must ask again."""
        readers = self._asked.pop(context)
        self.waiting -= len(readers)
        return readers

    def answer(self, applied_index: int, look_up: Callable[[bytes, ReadRequest], int]) -> None:
        """Answer the ready reads, or an equal share for each client; look_up returns its steps."""
        found: deque[WaitingRead] = deque()
        while self._answerable and self._answerable[0][0] <= applied_index:
            found += self._answerable.popleft()[1]
        if self._late or sum([len(request.operations) for _, request in found]) > TURN_READS_MAX:
            self._postpone(found)
        operations = steps = 0
        while (found or self._late) and operations < TURN_READS_MAX and steps <= STEPS_MAX:
            client, request = found.popleft() if found else self._next_late()
            self.waiting -= 1
            operations += len(request.operations)
            steps += look_up(client, request)
        self._postpone(found)

    def _postpone(self, readers: deque[WaitingRead]) -> None:
        while readers:
            client, (_, _, operations) = reader = readers.popleft()
            is_heavy = operations and operations[0][0] & HEAVY
            self._late.add(client, HEAVY_COST if is_heavy else len(operations) or 1, reader)
            self._late_of[client] = self._late_of.get(client, 0) + 1

    def _next_late(self) -> WaitingRead:
        (reader,) = self._late.take(1)
        if left := self._late_of.pop(reader.client) - 1:
            self._late_of[reader.client] = left
        return reader


class Serving(Protocol):
    """The server that these reads are a part of."""

    machine: StateMachine
    counters: ServerCounters

    @property
    def is_leader(self) -> bool:
        """Whether this node leads, as far as it knows."""

    @property
    def leader_endpoint(self) -> str:
        """Where clients find the leader, or nothing."""

    @property
    def ahead_ms(self) -> int:
        """The time that has passed and is not in the log yet."""

    def reply(self, client: bytes, reply: ClientReply) -> None:
        """Answer a client."""

    def refuse(self, client: bytes, session: int, number: int, reason: int) -> None:
        """Refuse a request, with the reason."""

    def refuse_or_park(self, client: bytes, session: int, number: int) -> None:
        """Redirect the client to the leader, or park its request until a leader is known."""


class Reading:
    """All reads on their way, and the watches."""

    def __init__(
        self, server: Serving, logins: Logins, sizes: SizeLimits, reads_max: int, committed: int
    ) -> None:
        """Nothing is answered before the state is as far as `committed` (R3)."""
        self.unsent = Unsent()
        self._server = server
        self._logins = logins
        self._inspector = Validator(OPERATIONS, sizes, READ)
        self._queue = ReadQueue(reads_max)
        self.watches = Watches()
        self._committed_before = committed
        self._led_ms = 0  # when this node last knew a leader, or sent its watchers away
        self._number = 0  # of the last question
        self._now_ms = 0

    @property
    def waiting(self) -> int:
        """Reads that wait for an index, or until the state is there."""
        return self._queue.waiting

    @property
    def are_due(self) -> bool:
        """Whether the next turn has something to tell."""
        return self.watches.are_due or self._queue.are_late

    @property
    def _machine(self) -> StateMachine:
        return self._server.machine  # another one after a snapshot was installed

    def turn(self, now_ms: int) -> list[ReadIndexRequest]:
        """Answer what can be answered now; returns the questions for Raft."""
        self._now_ms = now_ms
        questions: list[ReadIndexRequest] = []
        if self._queue.waiting:
            self._turn_reads(questions)
        self._turn_watches()
        return questions

    def on_reads(self, client: bytes, request: ReadRequest) -> None:
        """Queue reads by level; a stale one waits for the commit index found at startup (R3)."""
        if self._inspector.first_too_large(request.operations) is not None:
            self._server.refuse(client, 0, request.request_id, ErrorCode.TOO_LARGE)
        elif request.level == WAIT:
            if self.watches.has_room(client):
                self.watches.take(client, request, self._now_ms)
            else:
                self._server.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
        elif not self._queue.has_room(client):
            self._server.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
        elif request.level == STALE:
            self._queue.wait(WaitingRead(client, request), self._committed_before)
        else:
            self._queue.gather(WaitingRead(client, request), lease=request.level == LEASE)

    def on_read_at(self, message: ReadIndexResponse) -> None:
        """R4: the reads wait until this state is applied that far."""
        if message.read_index is not None:
            self._queue.found(message.context, message.read_index)
            return
        for client, request in self._queue.not_found(message.context):
            if self._server.is_leader:  # Raft has too many reads: to ask at once would not help
                self._server.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
            else:
                self._server.refuse_or_park(client, 0, request.request_id)

    def _turn_reads(self, questions: list[ReadIndexRequest]) -> None:
        for lease in self._queue.next_batch(self._now_ms):
            self._number += 1
            self._queue.ask(self._number, self._now_ms, lease=lease)
            questions.append(ReadIndexRequest(SYSTEM_REGION, self._number, lease))
        self._queue.answer(self._machine.applied_index, self._look_up)

    def _turn_watches(self) -> None:
        """Answer watches, with one lookup for equal ones, once the state has caught up (R3).

        A node that knows no leader may be cut off, and would have nothing to tell for ever: after a
        while its clients ask another one.
        """
        if self._server.leader_endpoint:
            self._led_ms = self._now_ms
        if self._now_ms - self._led_ms >= LEADERLESS_MS_MAX:
            for held in self.watches.leave():
                self.watches.answered(held)
                self._server.refuse(held.client, 0, held.request.request_id, ErrorCode.NOT_LEADER)
            if not self.watches:
                self._led_ms = self._now_ms
            return
        if self._machine.applied_index < self._committed_before:
            return
        nothing = ErrorCode.NONE, self._machine.revision, ()
        found: dict[tuple[Keys, Operation], tuple[Any, int]] = {}  # answers and their sizes
        for held in self.watches.due(self._machine, self._now_ms):
            asked = self._keys_of(held.client), held.operation
            if asked not in found:
                value = self._find(*asked)
                found[asked] = value, weight(value)
            value, size = found[asked]
            client, number = held.client, held.request.request_id
            is_late = held.until_ms <= self._now_ms
            if not is_late and (value[0] == ErrorCode.FUTURE_REVISION or value == nothing):
                self.watches.hold(held)
                continue
            self.watches.answered(held)
            if value[0] == ErrorCode.FUTURE_REVISION:  # this node lags far behind
                self._server.refuse(client, 0, number, ErrorCode.NOT_LEADER)
            else:
                self._answer_read(client, number, (value,), size)

    def _look_up(self, client: bytes, request: ReadRequest) -> int:
        """Answer all reads of a request from the same state, if they fit into one answer.

        Else the clerk asks for fewer at a time. Returns the steps that it took.
        """
        found: list[Any] = []
        size = 0
        self._machine.steps = 0
        self._machine.ahead_ms = self._server.ahead_ms
        keys = self._keys_of(client)
        for operation in request.operations:
            value = self._find(keys, operation)
            size += len(value) if type(value) is bytes else weight(value)
            if size > ANSWER_BYTES_MAX or (self._machine.steps > STEPS_MAX and found):
                self._server.refuse(client, 0, request.request_id, ErrorCode.TOO_LARGE)
                return self._machine.steps
            found.append(value)
        self._server.counters.reads += len(found)
        self._answer_read(client, request.request_id, tuple(found), size)
        return self._machine.steps

    def _answer_read(self, client: bytes, request_id: int, found: Found, size: int) -> None:
        if size < LONG_BYTES:
            self._server.reply(client, ReadResponse(request_id, self._machine.revision, 0, found))
        elif self.unsent.has_room(client, size):
            self._answer_in_parts(client, request_id, found, size)
        else:
            self._server.refuse(client, 0, request_id, ErrorCode.OVERLOADED)

    def _keys_of(self, client: bytes) -> Keys:
        """What the user of this connection sees."""
        return self._machine.keys_of(self._logins.user_of(client, self._machine))

    def _find(self, keys: Keys, operation: Operation) -> Any:  # noqa: ANN401 - as it is defined
        """What a read returns; an array opens with a reason."""
        try:
            value = keys.execute(operation)
        except UnsupportedFeatureLevel:
            return ErrorCode.UNSUPPORTED, 0
        except Rejected as rejected:
            return rejected.reason, rejected.limit
        return (ErrorCode.NONE, *value) if isinstance(value, tuple) else value

    def _answer_in_parts(
        self, client: bytes, request_id: int, found: Found, size_of_all: int
    ) -> None:
        """`unsent` counts each long part until its sender says that it has left."""
        for first, values, size in parts(found, size_of_all):
            if size >= LONG_BYTES:
                self.unsent.add(client, size)
            self._server.reply(
                client, ReadResponse(request_id, self._machine.revision, first, values)
            )
