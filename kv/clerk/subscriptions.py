"""The clerk's end of the watch protocol: opens streams, checks their updates and grants credit.

Every update names the position that it continues from. After a gap, a reconnect or a failover, a
stream is reopened under a new ID at the position that it has reached.
"""

from collections.abc import Callable
from dataclasses import dataclass

from ...messages.client import (
    WATCHES_PER_CLIENT_MAX,
    CheckWatches,
    ClientRequest,
    CloseWatch,
    ContinueWatch,
    OpenWatch,
    WatchEvents,
)
from ...messages.errors import ErrorCode
from ..commands import decode, encode
from ..commands.watch import ESTABLISHED, Changes
from .outcomes import NEVER, Completion, Failed, rejected
from .reads import ReadCall
from .stream import CREDIT_BYTES, Batch, Stream

CHECK_INTERVAL_S = 5.0
"""How often a client keeps its watches alive, and learns which of them the server has lost."""

REOPEN_S = 45.0
"""For how long a watch that has been served retries SHARE_EXCEEDED.

A node goes on charging a user for the watches of a lost connection for 30 seconds.
"""

RETRIED = ErrorCode.NOT_LEADER, ErrorCode.OVERLOADED, ErrorCode.UNAUTHENTICATED
"""The errors after which a stream is reopened. The session handles them as for any request."""

REFUSALS = (*RETRIED, ErrorCode.SHARE_EXCEEDED)


@dataclass(slots=True)
class _Subscription:
    call: ReadCall
    command: Changes
    stream: Stream
    served_at: float = -NEVER
    id: int = 0  # 0 unless it is open on the current server
    granted_bytes: int = 0  # the stream's `consumed_bytes` when it last got credit


class Subscriptions:
    """A session's watches. Each call has a `Stream`, has no deadline, and ends only with an error.

    Attributes:
        pending: The number of calls.
        check_at: When the next `CheckWatches` is due.
        closes: The messages that end the watches that are no longer needed.
    """

    def __init__(self, region: int, check_interval_s: float) -> None:
        self.pending = 0
        self.check_at = NEVER
        self.closes: list[CloseWatch] = []
        self._region = region
        self._check_interval_s = check_interval_s
        self._by_call: dict[ReadCall, _Subscription] = {}
        self._open: dict[int, _Subscription] = {}  # by ID
        self._unsent: dict[ReadCall, _Subscription] = {}  # to be opened or continued

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    def submit(self, call: ReadCall) -> bool:
        """Queue a watch to be opened. Return False if there are too many."""
        if self.pending >= WATCHES_PER_CLIENT_MAX:
            return False
        command = decode(call.operation)
        assert isinstance(command, Changes) and call.stream
        self._by_call[call] = self._unsent[call] = _Subscription(call, command, call.stream)
        self.pending += 1
        return True

    def resume(self, call: ReadCall) -> None:
        """Pass on what the application has consumed, and the revision that it waits for."""
        if call in self._by_call:
            self._unsent[call] = self._by_call[call]

    def cancel(self, call: ReadCall) -> None:
        """End a call without an outcome."""
        if subscription := self._by_call.pop(call, None):
            self._close(subscription)
            self._unsent.pop(call, None)
            self.pending -= 1
            call.token = None

    def requests(self, next_id: Callable[[], int], now: float) -> list[ClientRequest]:
        """Return the messages that open and continue watches."""
        requests: list[ClientRequest] = []
        for each in self._unsent.values():
            stream, consumed = each.stream, each.stream.consumed_bytes
            if not each.id:
                each.id, each.granted_bytes = next_id(), consumed
                self._open[each.id] = each
                self.check_at = min(self.check_at, now + self._check_interval_s)
                credit = max(0, CREDIT_BYTES - (stream.received_bytes - consumed))
                requests.append(OpenWatch(each.id, credit, (encode(_resumed(each)),), self._region))
            credit = consumed - each.granted_bytes
            each.granted_bytes = consumed
            if credit or stream.wanted_revision:
                requests.append(
                    ContinueWatch(each.id, credit, stream.wanted_revision, self._region)
                )
        self._unsent.clear()
        return requests

    def check(self, request_id: int, now: float) -> CheckWatches:
        """Return the periodic message that keeps the watches alive."""
        self.check_at = now + self._check_interval_s
        return CheckWatches(request_id, self._region)

    def on_events(self, message: WatchEvents, now: float) -> list[Completion]:
        """Deliver the events in a message, and return the calls that it ends."""
        completed: list[Completion] = []
        change_at = message.changes.__getitem__
        batches = [Batch(list(map(change_at, indexes)), size) for size, *indexes in message.pages]
        for update in message.updates:
            watch_ids, from_revision, from_offset, revision, offset, page, code, _ = update
            start = (from_revision, from_offset)
            batch = batches[page]
            for watch_id in watch_ids:
                subscription = self._open.get(watch_id)
                if subscription is None:
                    if message.request_id:  # the message that closed it was lost
                        self.closes.append(CloseWatch(watch_id, self._region))
                    continue
                if subscription.stream.position != start:
                    self.reopen(watch_id)
                    continue
                subscription.stream.deliver(batch, revision, offset)
                if not code:
                    subscription.served_at = now
                elif _is_final(code, now - subscription.served_at):
                    completed.append((subscription.call.token, rejected(code, update.limit)))
                    self.cancel(subscription.call)
        if message.request_id:
            unlisted = set(self._open).difference(*[update.watches for update in message.updates])
            for watch_id in sorted(each for each in unlisted if each < message.request_id):
                self.reopen(watch_id)
        return completed

    def reopen(self, watch_id: int) -> bool:
        """Close a watch and queue it to be opened again. Return False if it is not open."""
        if subscription := self._open.get(watch_id):
            self._close(subscription)
            self._unsent[subscription.call] = subscription
        return subscription is not None

    def reopen_all(self) -> None:
        for watch_id in list(self._open):
            self.reopen(watch_id)

    def take_closes(self) -> list[CloseWatch]:
        closes, self.closes = self.closes, []
        return closes

    def fail(self, watch_id: int, code: ErrorCode) -> list[Completion]:
        """End a watch with an error, if it is open."""
        subscription = self._open.get(watch_id)
        if subscription is None:
            return []
        completed: list[Completion] = [(subscription.call.token, Failed(code))]
        self.cancel(subscription.call)
        return completed

    def fail_all(self, code: ErrorCode) -> list[Completion]:
        completed: list[Completion] = [(call.token, Failed(code)) for call in self._by_call]
        for call in list(self._by_call):
            self.cancel(call)
        return completed

    def _close(self, subscription: _Subscription) -> None:
        if self._open.pop(subscription.id, None):
            self.closes.append(CloseWatch(subscription.id, self._region))
        subscription.id = 0


def _resumed(subscription: _Subscription) -> Changes:
    command, (after, offset) = subscription.command, subscription.stream.position
    has_advanced = (after, offset) != (command.after, command.offset)
    options = command.options | ESTABLISHED * has_advanced
    return command._replace(after=after, offset=offset, options=options)


def _is_final(code: int, unserved_s: float) -> bool:
    return code not in RETRIED and (code != ErrorCode.SHARE_EXCEEDED or unserved_s >= REOPEN_S)
