"""Tracks a session's pending reads. Reads change nothing, so any of them can be resent."""

from collections import defaultdict
from collections.abc import Container, Sequence
from itertools import islice

from msgspec import Struct

from ...messages.client import RENEW, STALE, Operation, ReadRequest, ReadResponse
from ...messages.client_codec import OPERATIONS_MAX
from ...messages.errors import ErrorCode
from ...messages.peer import SYSTEM_REGION
from ..commands import COMMANDS, OPCODE, OPCODES, SUBJECT, TRANSACTION, decode_result, revision_of
from ..commands.leases import Renew
from ..commands.scan import CountResult, ScanResult
from ..commands.spec import Cost, Fields, Scope
from .outcomes import NEVER, Completion, Failed, Outcome, Token, new_ok, rejected
from .stream import Stream
from .waits import Wait

REQUEST_KEY_BYTES = 1_048_576
"""No more reads are added to a request once its keys total this many bytes."""

LEASE_BYTES = 128
"""The bytes that each lease in a renewal counts toward the size limit of a batched request.

This keeps the number of leases per request below the server's limit.
"""

_RENEW = OPCODES[Renew]
_HEAVY_OPCODES = {TRANSACTION} | {
    opcode for opcode, spec in COMMANDS.items() if spec.cost is Cost.HEAVY
}
_SINGLE_KEY_OPCODES = {opcode for opcode, spec in COMMANDS.items() if spec.scope is Scope.KEY}


class ReadCall(Struct, eq=False):
    """One pending read.

    `token` identifies the caller that waits for the result. The token becomes None when the caller
    stops waiting.
    """

    token: Token | None
    operation: Operation
    deadline: float
    idle_timeout_s: float = 0  # if set, each progress report restarts this timeout
    stream: Stream | None = None  # for a watch
    resends: int = 0  # as in `Wait`


class SentRequest(Struct):
    """A request in flight."""

    consistency: int
    calls: list[ReadCall]
    revision: int  # the highest that the client had seen when it sent the request
    wait: Wait
    values: dict[int, object] | None = None  # by position, if the response comes in several parts

    @property
    def is_awaited(self) -> bool:
        return any(call.token is not None for call in self.calls)

    def add_part(self, response: ReadResponse) -> Sequence[object]:
        """Store one part of a response that the server split into several messages.

        Return the values of the whole response once all parts have arrived. Until then, return an
        empty sequence.
        """
        values = self.values = self.values or {}
        remaining = len(self.calls) - response.offset
        values.update(enumerate(islice(response.values, max(0, remaining)), response.offset))
        positions = range(len(self.calls))
        return [values[index] for index in positions] if len(values) == len(positions) else ()


class ReadQueue:
    """A client's read requests that are waiting to be sent or waiting for a response.

    A read that is resent *supersedes* its earlier request, but the first complete response to
    either one ends the call. Both were sent after the call began, so both are linearizable.

    Attributes:
        due: The earliest time at which a read may time out.
        pending: The number of reads that callers are waiting for.
        in_flight: The number of reads that were sent and have no response yet.
    """

    def __init__(self, calls_max: int, region: int = SYSTEM_REGION) -> None:
        self.due = NEVER
        self.pending = 0
        self.in_flight = 0
        self._calls_max = calls_max
        self._region = region
        self._unsent: defaultdict[int, list[ReadCall]] = defaultdict(list)  # by consistency
        self._sent: dict[int, SentRequest] = {}  # by request ID
        self._superseded: dict[int, SentRequest] = {}

    @property
    def all_stale(self) -> bool:
        """Whether at least one read is pending, and all pending reads use stale consistency.

        Any node can serve such reads.
        """
        unsent = {consistency for consistency, calls in self._unsent.items() if calls}
        return unsent | {request.consistency for request in self._sent.values()} == {STALE}

    def submit(self, consistency: int, call: ReadCall) -> bool:
        """Queue a read. Return False if the queue is full."""
        if self.pending >= self._calls_max:
            return False
        self.pending += 1
        self._unsent[consistency].append(call)
        if call.deadline < self.due:
            self.due = call.deadline
        return True

    def requests(
        self, first_id: int, calls_max: int, revision: int = 0, now: float = 0
    ) -> list[ReadRequest]:
        """Return the requests to send, keeping at most `calls_max` reads in flight.

        Request IDs count up from `first_id`. A resent read gets a new ID, so that the parts of
        different responses are never mixed. `revision` is the highest that the client has seen.
        """
        requests: list[ReadRequest] = []
        for consistency, unsent in self._unsent.items():
            # Renewals must not wait for reads that a long command has blocked.
            window = self._calls_max if consistency == RENEW else calls_max
            while unsent and self.in_flight < window:
                calls = _next_batch(unsent[: min(window - self.in_flight, OPERATIONS_MAX)])
                del unsent[: len(calls)]
                request_id = first_id + len(requests)
                wait = Wait(now, now, calls[0].resends, is_in_line=consistency != RENEW)
                self._sent[request_id] = SentRequest(consistency, calls, revision, wait)
                self.in_flight += len(calls)
                operations = tuple([call.operation for call in calls])
                requests.append(ReadRequest(request_id, consistency, operations, self._region))
        return requests

    def waits(self) -> list[Wait]:
        """Return the timers of the requests in flight."""
        return [request.wait for request in self._sent.values()]

    def find(self, request_id: int) -> SentRequest | None:
        """Return the request with this ID, unless its response is no longer of use."""
        return self._sent.get(request_id) or self._superseded.get(request_id)

    def is_stale(self, response: ReadResponse, revision: int) -> bool:
        """Return whether a response is too old to accept, because reads must be monotonic.

        `revision` is the highest that the client has seen. The result is always False for reads
        with `consistency="stale"`, reads of past revisions and lease renewals.
        """
        request = self.find(response.request_id)
        if request is None or request.consistency in (STALE, RENEW):
            return False
        is_historical = all(revision_of(call.operation) for call in request.calls)
        return response.revision < revision and not is_historical

    def on_response(self, response: ReadResponse) -> list[Completion]:
        """Complete the reads of a request once all parts of its response have arrived."""
        request = self.find(response.request_id)
        if request is None:
            return []  # its reads have completed or timed out
        calls = request.calls
        values: Sequence[object] = response.values
        if response.offset or len(values) != len(calls):
            values = request.add_part(response)
            if not values:
                return []
        if self._superseded:
            self.due = -NEVER  # so that `expire` drops the other copies of these reads
        if not self._superseded.pop(response.request_id, None):
            self._remove(response.request_id)
        completed: list[Completion] = []
        revision = response.revision
        for call, value in zip(calls, values, strict=True):
            if call.token is not None:
                if type(value) is tuple:
                    completed.append((call.token, _array_outcome(call.operation, value, revision)))
                else:
                    completed.append((call.token, new_ok((value, revision))))
                call.token = None
        self.pending -= len(completed)
        return completed

    def resend(self, request_id: int) -> bool:
        """Queue the reads of a failed request again. Return False if it is not their latest."""
        if request_id not in self._sent:
            self._superseded.pop(request_id, None)
            return False
        request = self._remove(request_id)
        pending = [call for call in request.calls if call.token is not None]
        self._unsent[request.consistency] += pending
        return True

    def resend_all(self) -> None:
        """Queue all reads in flight again, but still accept the responses to their requests."""
        self._superseded |= self._sent
        self.resend_lost()

    def resend_overdue(self, waits: Container[Wait]) -> None:
        """Like `resend_all`, for only the requests with these timers."""
        for request_id, request in list(self._sent.items()):
            if request.wait in waits:
                for call in request.calls:
                    call.resends += 1
                self._superseded[request_id] = request
                self.resend(request_id)

    def resend_lost(self) -> None:
        """Queue all reads in flight again, because their connection has failed."""
        for request_id in list(self._sent):
            self.resend(request_id)

    def extend(self, now: float, request_id: int = 0) -> None:
        """Postpone the deadlines of a request's reads, because the server is making progress.

        Each read that has an idle timeout gets the deadline `now` plus that timeout. A `request_id`
        of 0 selects all pending reads, which a long write delays.
        """
        if request_id:
            request = self.find(request_id)
            delayed = [request] if request else []
            groups = [each.calls for each in delayed]
        else:
            # Stale reads and renewals do not wait for writes, so they are still resent if lost.
            delayed = [
                each for each in self._sent.values() if each.consistency not in (STALE, RENEW)
            ]
            groups = [*(sent.calls for sent in self._sent.values()), *self._unsent.values()]
        for each in delayed:
            each.wait.on_progress(now)
        for calls in groups:
            for call in calls:
                if call.idle_timeout_s:
                    call.deadline = now + call.idle_timeout_s

    def expire(self, now: float, code: ErrorCode) -> list[Completion]:
        """Fail the reads whose deadline has passed, and drop those that nobody waits for."""
        if now < self.due:
            return []
        self.due = NEVER
        completed: list[Completion] = []
        for request_id, request in list(self._sent.items()):
            completed += self._expire_calls(request.calls, now, code)
            if not request.is_awaited:
                self._remove(request_id)
        for calls in self._unsent.values():
            completed += self._expire_calls(calls, now, code)
            calls[:] = [call for call in calls if call.token is not None]
        self._superseded = {n: each for n, each in self._superseded.items() if each.is_awaited}
        self.pending -= len(completed)
        return completed

    def fail(self, request_id: int, code: ErrorCode) -> list[Completion]:
        """Fail the reads of a request, if it is in flight."""
        if request_id not in self._sent:
            return []
        completed = self._expire_calls(self._remove(request_id).calls, NEVER, code)
        self.pending -= len(completed)
        return completed

    def fail_all(self, code: ErrorCode) -> list[Completion]:
        return self.expire(NEVER, code)

    def _expire_calls(self, calls: list[ReadCall], now: float, code: ErrorCode) -> list[Completion]:
        expired: list[Completion] = []
        for call in calls:
            if call.token is None:
                continue
            if call.deadline <= now:
                expired.append((call.token, Failed(code)))
                call.token = None
            else:
                self.due = min(self.due, call.deadline)
        return expired

    def _remove(self, request_id: int) -> SentRequest:
        request = self._sent.pop(request_id)
        self.in_flight -= len(request.calls)
        return request


def _next_batch(calls: list[ReadCall]) -> list[ReadCall]:
    """Return the reads at the front of `calls` that can be sent together in one request.

    An expensive read always gets a request of its own.
    """
    size = 0
    for index, call in enumerate(calls):
        operation = call.operation
        if operation[OPCODE] in _HEAVY_OPCODES or size >= REQUEST_KEY_BYTES:
            return calls[: index or 1]
        if operation[OPCODE] in _SINGLE_KEY_OPCODES:
            size += len(operation[SUBJECT])
        elif operation[OPCODE] == _RENEW:
            size += LEASE_BYTES * len(operation[SUBJECT])
    return calls


def _array_outcome(operation: Operation, array: Fields, revision: int) -> Outcome:
    """Decode a compound result or an error. On the wire, both start with an error code."""
    code, fields = array[0], array[1:]
    if code:
        return rejected(code, limit=fields[0])
    # The store may have advanced during a long read. A watch that started from the response's
    # revision would miss those changes, so report the revision that was read.
    if operation[OPCODE] == TRANSACTION:
        revision, fields = fields[0], fields[1:]
    try:
        result = decode_result(operation, fields)
    except TypeError, ValueError:
        return Failed(ErrorCode.BAD_VERSION)
    if isinstance(result, (ScanResult, CountResult)) and not revision_of(operation):
        revision = result.revision
    return new_ok((result, revision))
