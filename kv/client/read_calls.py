"""A clerk's reads that are not settled; they change nothing, so any of them may be asked again."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from ...messages.client import STALE, WAIT, Operation, ReadRequest, ReadResponse
from ...messages.client_codec import OPERATIONS_MAX
from ...messages.errors import ErrorCode
from ..commands import Cost, cost_of
from .outcomes import NEVER, Failed, Ok, Outcome, Settled, Token, rejected

LOST_CHECK_S = 1.0
"""The least time between two searches for lost requests: each looks at all of them."""


@dataclass(slots=True)
class ReadCall:
    """One read that somebody waits for; token is None once it is settled."""

    token: Token | None
    operation: Operation
    deadline: float


@dataclass(slots=True)
class Asked:
    """A request on its way, and the answers to it that have come."""

    level: int
    calls: list[ReadCall]
    lost_at: float = NEVER  # without an answer by then, it is asked again
    pieces: dict[int, Any] | None = None  # by place, of an answer that comes in several

    def join(self, message: ReadResponse) -> Sequence[Any]:
        """The values of all calls, nothing if this piece does not complete them."""
        pieces = self.pieces = self.pieces or {}
        room = len(self.calls) - message.offset
        pieces.update(enumerate(islice(message.values, max(0, room)), message.offset))
        places = range(len(self.calls))
        return [pieces[place] for place in places] if len(pieces) == len(places) else ()


class ReadCalls:
    """All reads of a clerk, waiting or asked; at the bound no more are taken."""

    def __init__(self, calls_max: int) -> None:
        self.due = NEVER  # no deadline passes before
        self.lost_at = NEVER  # no request counts as lost before
        self.live = 0  # so many reads are waited for
        self.on_way = 0  # so many are in requests whose answers are due
        self._calls_max = calls_max
        self._waiting: defaultdict[int, list[ReadCall]] = defaultdict(list)  # by level
        self._asked: dict[int, Asked] = {}  # by the id of the request
        self._shared: dict[Operation, int] = {}  # requests of reads that wait for news

    @property
    def is_left(self) -> bool:
        """Whether any read was not asked yet."""
        return any(self._waiting.values())

    def submit(self, level: int, call: ReadCall) -> bool:
        """Take a read; False at the bound."""
        if self.live >= self._calls_max:
            return False
        self.live += 1
        self._waiting[level].append(call)
        if call.deadline < self.due:
            self.due = call.deadline
        return True

    @property
    def are_stale(self) -> bool:
        """Whether there are reads, and any node can answer all of them alone."""
        levels = {level for level, calls in self._waiting.items() if calls}
        return levels | {asked.level for asked in self._asked.values()} == {STALE}

    def requests(self, first_id: int, calls_max: int, lost_at: float = NEVER) -> list[ReadRequest]:
        """What may be asked now, so many reads on their way; an id is never used again (R1)."""
        found = self._ask_for_news(first_id, lost_at)
        for level, waiting in self._waiting.items():
            while waiting and self.on_way < calls_max:
                calls = _together(waiting[: calls_max - self.on_way][:OPERATIONS_MAX])
                del waiting[: len(calls)]
                request_id = first_id + len(found)
                self._asked[request_id] = Asked(level, calls)
                self.on_way += len(calls)
                operations = tuple([call.operation for call in calls])
                found.append(ReadRequest(request_id, level, operations))
        return found

    def _ask_for_news(self, first_id: int, lost_at: float) -> list[ReadRequest]:
        """Watches of the same range that have heard as much share a request, also later ones."""
        found: list[ReadRequest] = []
        for call in self._waiting.pop(WAIT, ()):
            operation = call.operation
            if operation not in self._shared:
                request_id = self._shared[operation] = first_id + len(found)
                self._asked[request_id] = Asked(WAIT, [], lost_at)
                self.lost_at = min(self.lost_at, lost_at)
                found.append(ReadRequest(request_id, WAIT, (operation,)))
            self._asked[self._shared[operation]].calls.append(call)
            self.on_way += 1
        return found

    def is_older(self, message: ReadResponse, revision: int) -> bool:
        """Whether it answers a request that allows no older state with an older one (R5)."""
        asked = self._asked.get(message.request_id)
        return asked is not None and asked.level != STALE and message.revision < revision

    def on_values(self, message: ReadResponse) -> list[Settled]:
        """Some or all of the answers to one request."""
        asked = self._asked.get(message.request_id)
        if asked is None:
            return []  # asked again meanwhile, and so answered by another id
        calls = asked.calls
        values: Sequence[Any] = message.values * (len(calls) if asked.level == WAIT else 1)
        if message.offset or len(values) != len(calls):
            values = asked.join(message)
            if not values:
                return []
        self._take(message.request_id)
        settled: list[Settled] = []
        revision = message.revision
        for call, value in zip(calls, values, strict=True):
            if call.token is not None:
                is_array = type(value) is tuple
                outcome = _outcome(value, revision) if is_array else Ok(value, revision)
                settled.append((call.token, outcome))
        self.live -= len(settled)
        return settled

    def ask_again(self, request_id: int) -> bool:
        """That request was not answered: its reads wait again; False if it was not on its way."""
        if request_id not in self._asked:
            return False
        asked = self._take(request_id)
        live = [call for call in asked.calls if call.token is not None]
        self._waiting[asked.level] += live
        return True

    def ask_all_again(self) -> None:
        """The server that is asked next gets all reads."""
        for request_id in list(self._asked):
            self.ask_again(request_id)

    def ask_lost_again(self, now: float) -> None:
        """Send waiting reads again if a server should have answered them by now."""
        for request_id, asked in list(self._asked.items()):
            if asked.lost_at <= now:
                self.ask_again(request_id)
        first = min((asked.lost_at for asked in self._asked.values()), default=NEVER)
        self.lost_at = max(first, now + LOST_CHECK_S)

    def expire(self, now: float, code: ErrorCode) -> list[Settled]:
        """Settle the reads whose deadline has passed."""
        if now < self.due:
            return []
        settled: list[Settled] = []
        self.due = NEVER
        for calls in [*(asked.calls for asked in self._asked.values()), *self._waiting.values()]:
            for call in calls:
                if call.token is None:
                    continue
                if call.deadline <= now:
                    settled.append((call.token, Failed(code)))
                    call.token = None
                else:
                    self.due = min(self.due, call.deadline)
        self.live -= len(settled)
        self._forget_settled()
        return settled

    def give_up_all(self, code: ErrorCode) -> list[Settled]:
        """Settle every read."""
        return self.expire(NEVER, code)

    def _forget_settled(self) -> None:
        """Nobody asks for them any more; in a request on its way they keep their places."""
        for level, calls in list(self._waiting.items()):
            self._waiting[level] = [call for call in calls if call.token is not None]
        for request_id, asked in list(self._asked.items()):
            if all(call.token is None for call in asked.calls):
                self._take(request_id)

    def _take(self, request_id: int) -> Asked:
        """A request is over."""
        asked = self._asked.pop(request_id)
        self.on_way -= len(asked.calls)
        if asked.level == WAIT:
            del self._shared[asked.calls[0].operation]
        return asked


def _together(calls: list[ReadCall]) -> list[ReadCall]:
    """The first of them that may be one request: a heavy one is asked alone."""
    for place, call in enumerate(calls):
        if cost_of(call.operation) is Cost.HEAVY:
            return calls[: place or 1]
    return calls


def _outcome(value: tuple[Any, ...], revision: int) -> Outcome:
    """Of an answer that is an array: it opens with a reason."""
    reason, *rest = value
    return Ok(tuple(rest), revision) if reason == ErrorCode.OK else rejected(reason, rest[0])
