"""A session's pending writes, in the order in which they are applied.

Sequence numbers have no gaps, so a write's number follows from its position in the queue. A write
that is abandoned after it was sent keeps its position as a no-op; otherwise the writes behind it
would never be executed.
"""

from collections import deque
from collections.abc import Sequence
from itertools import islice
from operator import attrgetter
from typing import Any, NamedTuple

from msgspec import Struct

from ...messages.client import BatchResult, Operation, WriteRequest
from ...messages.client_codec import OPERATIONS_MAX
from ...messages.errors import ErrorCode
from ...messages.peer import SYSTEM_REGION
from ..commands import (
    COMMANDS,
    LARGE_RESULTS_MAX,
    OPCODE,
    TRANSACTION_OPCODES,
    cost_of,
    decode_result,
    encode,
)
from ..commands.command import approximate_size
from ..commands.noop import Noop
from ..commands.spec import Cost, opcodes_where
from .outcomes import NEVER, Completion, Failed, Outcome, Token, Unknown, new_ok, rejected

REQUEST_BYTES = 256 * 1024
"""The target size of a request. A larger write is sent alone."""

TRANSMISSIONS_MAX = 1_024
"""The maximum number of sent write requests that are remembered while awaiting a response.

Beyond this limit, the oldest request is forgotten. The client must then assume that the writes in
that request may have been executed.
"""

_RETURN_REVISION = opcodes_where(lambda spec: spec.returns_revision)

NOOP = encode(Noop())

_LIGHT, _HEAVY = Cost.LIGHT, Cost.HEAVY
_RESULTS = attrgetter("results")
_FIXED_COSTS = {
    opcode: spec.cost for opcode, spec in COMMANDS.items() if opcode not in TRANSACTION_OPCODES
}


class Bounds(NamedTuple):
    """The limits on a client's queued writes, and on the bytes that it has in flight."""

    calls_max: int
    bytes_max: int
    window_bytes: int


class QueuedWrite(Struct):
    """One pending write.

    `token` identifies the caller that waits for the result. The token becomes None when the caller
    stops waiting.
    """

    token: Token | None
    operation: Operation
    deadline: float
    idle_timeout_s: float  # if set, each progress report restarts this timeout
    size: int
    cost: Cost
    unresolved_sends: int = 0  # transmissions that may have been executed, or may still be


class Transmission(Struct):
    """A record of one write request that was sent to a server and has not been answered yet."""

    endpoint: str
    first_sequence: int
    last_sequence: int
    calls: list[QueuedWrite]
    sent_at: float
    may_be_refused: bool = True
    is_latest: bool = True  # False once everything has been resent


class RefusalOutcome(NamedTuple):
    """What the client can conclude when a server refuses a write request."""

    cleared: list[QueuedWrite]  # the writes of an attempt that certainly was not executed
    is_latest: bool  # it refers to the latest transmission of these writes
    calls: Sequence[QueuedWrite] = ()  # the unfinished writes of the request, if that is known
    first_sequence: int = 0  # where the request began, if that is known


class WriteQueue:
    """The pending writes of one session.

    Attributes:
        session: The session ID, or 0 if none is open.
        due: The earliest time at which a write may time out.
        pending: The number of writes that callers are waiting for.
        in_flight: The number of writes that have been sent to the current server.
        has_unacknowledged: Whether the servers still cache results that this client has received.
    """

    def __init__(self, bounds: Bounds, region: int = SYSTEM_REGION) -> None:
        self.session = 0
        self.due = NEVER
        self.pending = 0
        self.in_flight = 0
        self.bytes_in_flight = 0
        self._bounds = bounds
        self._region = region
        self._calls: deque[QueuedWrite] = deque()
        self._bytes = 0
        self._first = 1  # the sequence number of _calls[0]
        self._ever_sent = 0  # the length of the prefix of _calls whose numbers have been used
        self._transmissions: deque[Transmission] = deque()
        self._forgotten = 0  # the highest sequence number of a forgotten transmission
        self._hold_after = 0  # later writes wait until this one is executed; see `hold_after`
        self.has_unacknowledged = False

    @property
    def oldest_sent_at(self) -> float:
        """When the oldest request that has no response was sent."""
        return self._transmissions[0].sent_at if self._transmissions else NEVER

    def acknowledgement(self) -> WriteRequest:
        """Return a request with no writes, which acknowledges the results received so far.

        Servers cache each write's result to answer retries, and can drop it once it is
        acknowledged.
        """
        # Reuse the last write's sequence number. With the next number, an error for this request
        # could be mistaken for an error for the next write.
        return WriteRequest(self.session, self._first - 1, self._first, (), self._region)

    def submit(
        self, token: Token, operation: Operation, deadline: float, idle_timeout_s: float = 0
    ) -> bool:
        """Queue a write that times out at `deadline`. Return False if the queue is full."""
        size = approximate_size(operation)
        bounds = self._bounds
        if len(self._calls) >= bounds.calls_max or self._bytes + size > bounds.bytes_max:
            return False
        cost = _FIXED_COSTS.get(operation[OPCODE]) or cost_of(operation)
        self._calls.append(QueuedWrite(token, operation, deadline, idle_timeout_s, size, cost))
        self._bytes += size
        self.pending += 1
        if deadline < self.due:
            self.due = deadline
        return True

    def requests(self, endpoint: str, calls_max: int, now: float = 0) -> list[WriteRequest]:
        """Return the requests to send, keeping at most `calls_max` writes in flight."""
        requests: list[WriteRequest] = []
        if self._hold_after >= self._first:
            calls_max = min(calls_max, self._hold_after + 1 - self._first)
        while self.pending and self.in_flight < len(self._calls):
            calls = self._next_batch(calls_max)
            if not calls:
                break
            first = self._first + self.in_flight
            self.in_flight += len(calls)
            if self.in_flight > self._ever_sent:
                self._ever_sent = self.in_flight
            self._remember(Transmission(endpoint, first, first + len(calls) - 1, calls, now))
            operations = tuple([call.operation for call in calls])
            fields = self.session, first, self._first, operations, self._region
            requests.append(tuple.__new__(WriteRequest, fields))  # faster than calling the class
        return requests

    def resend_all(self) -> None:
        """Mark every pending write to be sent again.

        Errors that still arrive for the earlier attempts are treated as outdated.
        """
        for transmission in self._transmissions:
            transmission.is_latest = False
        self.resend()

    def resend(self, sequence: int = 0) -> None:
        """Mark the pending writes to be sent again, starting at sequence number `sequence`.

        A `sequence` of 0 starts at the first pending write.
        """
        self.in_flight = max(0, min(self.in_flight, sequence - self._first))
        self.bytes_in_flight = sum(call.size for call in islice(self._calls, self.in_flight))

    def hold_after(self, endpoint: str, sequence: int) -> None:
        """Send nothing after the refused write `sequence` until its no-op has been executed.

        The requests in flight behind it may be refused too. If their writes were resent first, a
        refusal would no longer prove that they were not executed. A server responds in order, so
        those refusals arrive before the no-op's result.
        """
        if self._first <= self._hold_after < sequence:
            return  # an earlier write already holds this one back
        is_followed = any(
            sent.endpoint == endpoint and sent.may_be_refused and sent.first_sequence > sequence
            for sent in self._transmissions
        )
        self._hold_after = sequence if is_followed else 0

    def hold_new_writes(self) -> None:
        """Send no new write until those that were already sent have been executed.

        While a login is refused, the no-ops of abandoned writes stay in the queue. A refusal may
        belong to any of their attempts, so a new write that shared their request would have an
        unknown outcome too, and so would every later one.
        """
        self._hold_after = self._first + self._ever_sent - 1

    def write_off(self, endpoint: str) -> None:
        """Treat the requests that were sent to `endpoint` as lost.

        Their writes stay pending, but a later error response from `endpoint` is no longer
        attributed to these requests.
        """
        for transmission in self._transmissions:
            if transmission.endpoint == endpoint:
                transmission.may_be_refused = False

    def on_executed(self, through: int, executed: Sequence[BatchResult]) -> list[Completion]:
        """Complete the writes that the server has executed, up to sequence number `through`.

        `through` is inclusive, and `executed` holds the results of the writes.
        """
        self.has_unacknowledged = any(map(_RESULTS, executed))
        count = min(through + 1 - self._first, self._ever_sent)
        results = _results(executed, self._first, self._first + count - 1)
        if count <= 0 or len(results) != count:
            return []  # some of the results are in another response
        completed: list[Completion] = []
        size = 0
        popleft = self._calls.popleft
        for revision, code, value in results:
            call = popleft()
            size += call.size
            if call.token is None:
                continue
            outcome: Outcome
            if code:
                outcome = rejected(code, value)
            elif value is None and call.operation[OPCODE] in _RETURN_REVISION:
                outcome = new_ok((revision, revision))
            elif type(value) is tuple:
                outcome = _decoded(call.operation, value, revision)
            else:
                outcome = new_ok((value, revision))
            completed.append((call.token, outcome))
        self._first += count
        self._ever_sent -= count
        self._bytes -= size
        self.pending -= len(completed)
        if count < self.in_flight:
            self.in_flight -= count
            self.bytes_in_flight -= size
        else:
            self.in_flight = self.bytes_in_flight = 0
        while self._transmissions and self._transmissions[0].last_sequence < self._first:
            self._transmissions.popleft()
        return completed

    def on_sealed(self, through: int, executed: Sequence[BatchResult]) -> list[Completion]:
        """Complete all pending writes, because their region was sealed (closed to writes).

        Writes up to sequence number `through` were executed before that, and get their results from
        `executed`. Later ones fail with REGION_SEALED.
        """
        completed = self.on_executed(through, executed)
        for call in islice(self._calls, max(0, through + 1 - self._first), None):
            call.unresolved_sends = 0
        self.has_unacknowledged = False
        return completed + self.abandon_all(ErrorCode.REGION_SEALED)

    def expects_refusal(self, endpoint: str) -> bool:
        """Return whether the server at `endpoint` may still reject a write that was sent to it."""
        return any(
            sent.endpoint == endpoint and sent.may_be_refused for sent in self._transmissions
        )

    def on_refused(self, endpoint: str, sequence: int, *, is_certain: bool) -> RefusalOutcome:
        """Record that the server at `endpoint` refused the request containing write `sequence`.

        `is_certain` is True if the error code proves that the request was not executed. The result
        lists the writes that this attempt certainly did not execute, and says whether it was their
        latest attempt.
        """
        if sequence < self._first:
            return RefusalOutcome([], is_latest=False)
        if sequence <= self._forgotten:
            return RefusalOutcome([], is_latest=True)
        matches = [
            sent
            for sent in self._transmissions
            if sent.endpoint == endpoint and sent.first_sequence <= sequence <= sent.last_sequence
        ]
        # If the write was sent to this server several times, attribute the error to the oldest
        # unanswered attempt. The outcome then stays unknown: another attempt may have executed.
        refused = next((sent for sent in matches if sent.may_be_refused), None)
        is_latest = refused is not None and refused.is_latest
        calls = []
        if refused is not None:
            refused.may_be_refused = False
            calls = refused.calls[sequence - refused.first_sequence :]
        first_sequence = min((sent.first_sequence for sent in matches), default=0)
        if not is_certain or len(matches) != 1:
            return RefusalOutcome([], is_latest, calls, first_sequence)
        self._transmissions = deque(sent for sent in self._transmissions if sent is not matches[0])
        for call in matches[0].calls:
            call.unresolved_sends -= 1
        return RefusalOutcome(matches[0].calls, is_latest, calls, first_sequence)

    def find(self, sequence: int) -> QueuedWrite | None:
        """Return the sent write with this sequence number, or None if it is not in the queue."""
        index = sequence - self._first
        return self._calls[index] if 0 <= index < self._ever_sent else None

    def abandon(self, calls: Sequence[QueuedWrite], code: ErrorCode) -> list[Completion]:
        """Give up on these writes, and return a failure or an unknown outcome for each.

        Each write is replaced by a no-op, so that the session's sequence numbers have no gap.
        """
        completed: list[Completion] = []
        for call in calls:
            if call.token is not None:
                completed.append(
                    (call.token, Unknown(code) if call.unresolved_sends else Failed(code))
                )
                call.token, call.operation, call.cost = None, NOOP, _LIGHT
        self.pending -= len(completed)
        if completed:
            self._drop_unsent_noops()
        return completed

    def abandon_all(self, code: ErrorCode) -> list[Completion]:
        return self.abandon(list(self._calls), code)

    def abandon_larger_than(self, size: int) -> list[Completion]:
        return self.abandon([call for call in self._calls if call.size > size], ErrorCode.TOO_LARGE)

    def extend(self, now: float) -> None:
        """Restart the idle timeout of each pending write that has one.

        An idle timeout limits how long a write may go without progress, instead of its total time.
        """
        for call in self._calls:
            if call.idle_timeout_s:
                call.deadline = now + call.idle_timeout_s

    def expire(self, now: float, code: ErrorCode) -> list[Completion]:
        """Give up on the writes whose deadline has passed, and return their outcomes.

        Each fails with `code`, or has an unknown outcome if a server may have executed it.
        """
        if now < self.due:
            return []
        completed = self.abandon([call for call in self._calls if call.deadline <= now], code)
        deadlines = (call.deadline for call in self._calls if call.token is not None)
        self.due = min(deadlines, default=NEVER)
        return completed

    def restart(self, session: int, code: ErrorCode) -> list[Completion]:
        """Move the pending writes to a new session, and return the writes that cannot move.

        A write that was certainly not executed gets a new sequence number and is sent again. Any
        other write could be executed twice, so it completes with an unknown outcome.
        """
        completed = self.abandon([call for call in self._calls if call.unresolved_sends], code)
        self.session = session
        self._first, self._ever_sent, self._forgotten = 1, 0, 0
        self._hold_after = 0
        self.has_unacknowledged = False
        self._transmissions.clear()
        self.resend()
        self._drop_unsent_noops()
        return completed

    def _next_batch(self, calls_max: int) -> list[QueuedWrite]:
        """Return the writes to put in the next request.

        The list is empty if too many writes are already in flight.
        """
        calls: list[QueuedWrite] = []
        size = large_results = 0
        in_flight = self.in_flight
        free_bytes = self._bounds.window_bytes - self.bytes_in_flight
        for call in islice(self._calls, in_flight, min(calls_max, in_flight + OPERATIONS_MAX)):
            size += call.size
            is_full = size > REQUEST_BYTES
            if call.cost is not _LIGHT:
                large_results += 1
                is_full = is_full or call.cost is _HEAVY or large_results > LARGE_RESULTS_MAX
            if (is_full and calls) or (size > free_bytes and (calls or in_flight)):
                size -= call.size
                break
            call.unresolved_sends += 1
            calls.append(call)
            if call.cost is _HEAVY:
                break
        self.bytes_in_flight += size
        return calls

    def _remember(self, transmission: Transmission) -> None:
        if len(self._transmissions) == TRANSMISSIONS_MAX:
            self._forgotten = max(self._forgotten, self._transmissions.popleft().last_sequence)
        self._transmissions.append(transmission)

    def _drop_unsent_noops(self) -> None:
        sent = list(islice(self._calls, self._ever_sent))
        unsent = islice(self._calls, self._ever_sent, None)
        self._calls = deque(sent + [call for call in unsent if call.token is not None])
        self._bytes = sum(call.size for call in self._calls)


def _results(executed: Sequence[BatchResult], first: int, last: int) -> list[tuple[int, int, Any]]:
    """Return the fields of each write's `Result`, from sequence number `first` through `last`.

    The list ends early at the first write that has no result in `executed`.
    """
    found: list[tuple[int, int, Any]] = []
    for last_sequence, revision, results in executed:
        sequence, end = first + len(found), min(last_sequence, last)
        if end < sequence:
            continue
        if not results:  # each write created one revision and has no other result
            offset = revision - last_sequence
            revisions = range(offset + sequence, offset + end + 1)
            found += [(each, 0, None) for each in revisions]
            continue
        offset = last_sequence + 1 - len(results)
        if offset > sequence:
            break
        found += results[sequence - offset : end + 1 - offset]
    return found


def _decoded(operation: Operation, value: object, revision: int) -> Outcome:
    try:
        return new_ok((decode_result(operation, value), revision))
    except TypeError, ValueError:
        return Unknown(ErrorCode.BAD_VERSION)
