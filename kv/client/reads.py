"""Tracks a session's pending reads. Reads change nothing, so any of them can be resent.

Watches use long polls, called waiting reads here: the server responds only when there is a change.
The server may then keep the request open and send later changes too. In that case the watch's next
poll is not sent. It waits on the open request, or takes a result that has already arrived.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from ...messages.client import RENEW, STALE, WAIT, Operation, ReadRequest, ReadResponse, WatchUpdate
from ...messages.client_codec import OPERATIONS_MAX
from ...messages.errors import ErrorCode
from ...messages.peer import SYSTEM_REGION
from ..commands import COMMANDS, OPCODES, Cost, revision_of
from ..commands.leases import Renew
from ..commands.scan import Count, Scan
from ..commands.watch import Changes
from .outcomes import NEVER, Completion, Failed, Ok, Outcome, Token, new_ok, rejected

LOST_CHECK_S = 1.0
"""The minimum time between checks for lost requests. Each check visits every request in flight."""

UNCLAIMED_S = 1.0
"""The longest that a repeated poll, and its early results, wait for a watch to claim them."""

REQUEST_KEY_BYTES = 1_048_576
"""No more reads are added to a request once its keys total this many bytes."""

LEASE_BYTES = 128
"""The bytes that each lease in a renewal counts toward the size limit of a batched request.

This keeps the number of leases per request below the server's limit.
"""

_RENEW = OPCODES[Renew]
_AFTER = 1 + Changes._fields.index("after")
_HEAVY_OPCODES = {opcode for opcode, spec in COMMANDS.items() if spec.cost is Cost.HEAVY}
_RANGE_OPCODES = OPCODES[Scan], OPCODES[Count]
_SINGLE_KEY_OPCODES = {opcode for opcode, spec in COMMANDS.items() if spec.single_key}


@dataclass(slots=True)
class ReadCall:
    """One pending read.

    `token` identifies the caller that waits for the result. The token becomes None when the caller
    stops waiting.
    """

    token: Token | None
    operation: Operation
    deadline: float
    idle_timeout_s: float = 0  # if set, each progress report restarts this timeout
    request_id: int = 0  # for a waiting read: the latest request that carried it


@dataclass(slots=True)
class SentRequest:
    """A request in flight."""

    consistency: int
    calls: list[ReadCall]
    lost_at: float = NEVER  # when to resend it if no response has arrived
    abandoned: int = 0  # how many of its calls were cancelled or timed out
    values: dict[int, Any] | None = None  # by position, if the response comes in several parts
    poll: Operation = ()  # for a long poll: the operation that the next response answers
    is_repeated: bool = False  # the server has kept it open after an update

    def add_part(self, response: ReadResponse) -> Sequence[Any]:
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

    Attributes:
        due: The earliest time at which a read may time out.
        lost_at: The earliest time at which an unanswered long poll may have to be resent.
        pending: The number of reads that callers are waiting for.
        in_flight: The number of reads that were sent and have no response yet.
        cancelled: The IDs of the long-poll requests that the server should drop.
        early_results: Watch results that the server sent ahead, on a long poll that it kept open.
            Each is keyed by the operation that the watch is expected to submit next.
        unclaimed_at: When to discard the early results and open polls that no watch has asked for.
    """

    def __init__(self, calls_max: int, region: int = SYSTEM_REGION) -> None:
        self.due = NEVER
        self.lost_at = NEVER
        self.pending = 0
        self.in_flight = 0
        self.cancelled: list[int] = []
        self.early_results: dict[Operation, Outcome] = {}
        self.unclaimed_at = NEVER
        self._calls_max = calls_max
        self._region = region
        self._unsent: defaultdict[int, list[ReadCall]] = defaultdict(list)  # by consistency
        self._sent: dict[int, SentRequest] = {}  # by request ID
        self._waiting_requests: dict[Operation, int] = {}

    @property
    def has_unsent(self) -> bool:
        return any(self._unsent.values())

    @property
    def sent_ids(self) -> list[int]:
        """The IDs of the requests that are in flight."""
        return list(self._sent)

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

    def cancel(self, call: ReadCall) -> None:
        """Cancel a long-poll read.

        Several reads can share one request to the server. That request is cancelled together with
        the last of them.
        """
        if call.token is None:
            return
        call.token = None
        self.pending -= 1
        request = self._sent.get(call.request_id)
        if request is not None:
            request.abandoned += 1
            self._drop_if_abandoned(call.request_id)
        elif len(self._unsent[WAIT]) > 2 * self.pending:  # amortizes the cost of removal
            self._drop_unsent_abandoned()

    def take_cancelled(self) -> list[int]:
        cancelled, self.cancelled = self.cancelled, []
        return cancelled

    def requests(self, first_id: int, calls_max: int, lost_at: float = NEVER) -> list[ReadRequest]:
        """Return the requests to send, keeping at most `calls_max` reads in flight.

        Request IDs count up from `first_id`. A resent read gets a new ID, so that a late response
        to the earlier attempt is ignored. Long polls count as lost if unanswered at time `lost_at`.
        """
        requests = self._waiting_read_requests(first_id, lost_at) if WAIT in self._unsent else []
        for consistency, unsent in self._unsent.items():
            # Renewals must not wait for reads that a long command has blocked.
            window = self._calls_max if consistency == RENEW else calls_max
            while unsent and self.in_flight < window:
                calls = _next_batch(unsent[: min(window - self.in_flight, OPERATIONS_MAX)])
                del unsent[: len(calls)]
                request_id = first_id + len(requests)
                self._sent[request_id] = SentRequest(consistency, calls)
                self.in_flight += len(calls)
                operations = tuple([call.operation for call in calls])
                requests.append(ReadRequest(request_id, consistency, operations, self._region))
        return requests

    def is_stale(self, response: ReadResponse, revision: int) -> bool:
        """Return whether a response is too old to accept, because reads must be monotonic.

        `revision` is the highest that the client has seen. The result is always False for reads
        with `consistency="stale"`, reads of past revisions and lease renewals.
        """
        request = self._sent.get(response.request_id)
        if request is None or request.consistency in (STALE, RENEW):
            return False
        is_historical = all(revision_of(call.operation) for call in request.calls)
        return response.revision < revision and not is_historical

    def on_response(self, response: ReadResponse) -> list[Completion]:
        """Complete the reads of a request once all parts of its response have arrived."""
        request = self._sent.get(response.request_id)
        if request is None:
            return []  # it was resent under another ID, or cancelled
        if request.is_repeated:  # the network duplicated the request, and this answers the copy
            self._cancel_and_resend(response.request_id)
            return []
        calls = request.calls
        values: Sequence[Any] = response.values * (len(calls) if request.consistency == WAIT else 1)
        if response.offset or len(values) != len(calls):
            values = request.add_part(response)
            if not values:
                return []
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

    def on_update(self, update: WatchUpdate, now: float, lost_at: float) -> list[Completion]:
        """Handle new watch events from the server, and complete the calls that wait for them.

        If no call is waiting, the events are kept for the next one. Unless this is the last update
        for its request, the server will send more; if none arrives by the time `lost_at`, the
        request counts as lost.
        """
        request_id, revision, after, is_last, values = update
        request = self._sent.get(request_id)
        if request is None or not request.poll:
            return []
        is_valid = values and type(values[0]) is tuple and len(values[0]) > 1
        if after != request.poll[_AFTER] or not is_valid:  # an earlier update was lost
            self._cancel_and_resend(request_id)
            return []
        self._remove(request_id)
        outcome = _array_outcome(request.poll, values[0], revision)
        completed = self._complete(request.calls, outcome)
        if not completed and type(outcome) is Ok:
            self.early_results[request.poll] = outcome
        self.unclaimed_at = min(self.unclaimed_at, now + UNCLAIMED_S)
        if not is_last:
            poll = (*request.poll[:_AFTER], values[0][1], *request.poll[_AFTER + 1 :])
            if self._waiting_requests.setdefault(poll, request_id) == request_id:
                self.lost_at = min(self.lost_at, lost_at)
                self._sent[request_id] = SentRequest(WAIT, [], lost_at, poll=poll, is_repeated=True)
            else:  # another watch's request has reached the same revision
                self.cancelled.append(request_id)
        return completed

    def claim_early_results(self) -> list[Completion]:
        """Complete queued watch requests from the results that the server has already pushed.

        The server can send a watch's next result before the client asks for it. The request for
        that result then need not be sent.
        """
        completed: list[Completion] = []
        for call in self._unsent.pop(WAIT, ()):
            if outcome := self.early_results.pop(call.operation, None):
                completed += self._complete([call], outcome)
            else:
                self._unsent[WAIT].append(call)
        return completed

    def drop_unclaimed(self) -> None:
        """Discard the prefetched watch results, and cancel the long polls that no watch awaits.

        The server can keep a long poll open, and send results before the watch asks for them.
        """
        self.early_results, self.unclaimed_at = {}, NEVER
        for request_id in list(self._sent):
            self._drop_if_abandoned(request_id)

    def resend(self, request_id: int) -> bool:
        """Queue the reads in a request to be sent again. Return False if it is not in flight."""
        if request_id not in self._sent:
            return False
        request = self._remove(request_id)
        pending = [call for call in request.calls if call.token is not None]
        self._unsent[request.consistency] += pending
        return True

    def resend_all(self) -> None:
        for request_id in list(self._sent):
            self.resend(request_id)

    def resend_lost(self, now: float) -> None:
        """Resend the long-poll reads that a server should have answered by now."""
        for request_id, request in list(self._sent.items()):
            if request.lost_at <= now:
                self._cancel_and_resend(request_id)
        earliest = min((request.lost_at for request in self._sent.values()), default=NEVER)
        self.lost_at = max(earliest, now + LOST_CHECK_S)

    def extend(self, now: float, request_id: int = 0) -> None:
        """Postpone the deadlines of a request's reads, because the server is making progress.

        Each read that has an idle timeout gets the deadline `now` plus that timeout. A `request_id`
        of 0 selects all pending reads.
        """
        groups = [sent.calls for each, sent in self._sent.items() if request_id in (0, each)]
        for calls in groups if request_id else (*groups, *self._unsent.values()):
            for call in calls:
                if call.idle_timeout_s:
                    call.deadline = now + call.idle_timeout_s

    def expire(self, now: float, code: ErrorCode) -> list[Completion]:
        """Fail the reads whose deadline has passed."""
        if now < self.due:
            return []
        self.due = NEVER
        completed: list[Completion] = []
        for request_id, request in list(self._sent.items()):
            expired = self._expire_calls(request.calls, now, code)
            completed += expired
            request.abandoned += len(expired)
            self._drop_if_abandoned(request_id)
        for calls in self._unsent.values():
            completed += self._expire_calls(calls, now, code)
        self._drop_unsent_abandoned()
        self.pending -= len(completed)
        return completed

    def fail_all(self, code: ErrorCode) -> list[Completion]:
        return self.expire(NEVER, code)

    def _waiting_read_requests(self, first_id: int, lost_at: float) -> list[ReadRequest]:
        """Build long-poll requests. Watches of the same range and revision share one request."""
        requests: list[ReadRequest] = []
        for call in self._unsent.pop(WAIT):
            if call.token is None:
                continue
            operation = call.operation
            if operation not in self._waiting_requests:
                request_id = self._waiting_requests[operation] = first_id + len(requests)
                self._sent[request_id] = SentRequest(WAIT, [], lost_at, poll=operation)
                self.lost_at = min(self.lost_at, lost_at)
                requests.append(ReadRequest(request_id, WAIT, (operation,), self._region))
            call.request_id = self._waiting_requests[operation]
            self._sent[call.request_id].calls.append(call)
            self.in_flight += 1
        return requests

    def _complete(self, calls: list[ReadCall], outcome: Outcome) -> list[Completion]:
        completed = [(call.token, outcome) for call in calls if call.token is not None]
        for call in calls:
            call.token = None
        self.pending -= len(completed)
        return completed

    def _cancel_and_resend(self, request_id: int) -> None:
        self.cancelled.append(request_id)
        self.resend(request_id)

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

    def _drop_if_abandoned(self, request_id: int) -> None:
        request = self._sent[request_id]
        if request.abandoned == len(request.calls):
            self._remove(request_id)
            if request.consistency == WAIT:
                self.cancelled.append(request_id)

    def _drop_unsent_abandoned(self) -> None:
        for consistency, calls in list(self._unsent.items()):
            self._unsent[consistency] = [call for call in calls if call.token is not None]

    def _remove(self, request_id: int) -> SentRequest:
        request = self._sent.pop(request_id)
        self.in_flight -= len(request.calls)
        if request.consistency == WAIT:
            del self._waiting_requests[request.poll]
        return request


def _next_batch(calls: list[ReadCall]) -> list[ReadCall]:
    """Return the reads at the front of `calls` that can be sent together in one request.

    An expensive read always gets a request of its own.
    """
    size = 0
    for index, call in enumerate(calls):
        operation = call.operation
        if operation[0] in _HEAVY_OPCODES or size >= REQUEST_KEY_BYTES:
            return calls[: index or 1]
        if operation[0] in _SINGLE_KEY_OPCODES:
            size += len(operation[1])
        elif operation[0] == _RENEW:
            size += LEASE_BYTES * len(operation[1])
    return calls


def _array_outcome(operation: Operation, value: tuple[Any, ...], revision: int) -> Outcome:
    code, fields = value[0], value[1:]
    if code:
        return rejected(code, fields[0])
    # The store may have advanced during a long read. A watch that started from the response's
    # revision would miss those changes, so report the revision that was read.
    if operation[0] in _RANGE_OPCODES and not operation[3]:
        revision = fields[0]
    return new_ok((fields, revision))
