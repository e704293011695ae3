"""Watchers of a cluster under test, what they hear, and a writer that tells what they should."""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count, cycle, islice
from typing import Any, Self

from kvorum import Clerk, Compacted, Event, KvorumError, op
from kvorum.kv.client.op import Request, WatchResponse, key_range
from kvorum.kv.client.watch import WatchLoop
from kvorum.kv.commands import encode
from kvorum.messages.client import WAIT, ReadRequest, ReadResponse
from kvorum.messages.errors import ErrorCode
from kvorum.sim.invariants.watches import WatchReport
from tests.cluster.harness.raw_clerk import RawClerk

PREFIX = "watched/"

PATIENCE_S = 1.0
"""After so long without an answer a watcher asks again, and one of a single node asks the next."""

Ask = Callable[[Request[WatchResponse]], WatchResponse | int | None]
"""Returns the oldest revision left, if the one asked about is forgotten; None without an answer."""


class Repeated:
    """Does its work on a thread of its own, again and again, until the end of the block."""

    def __init__(self) -> None:
        self.failure: BaseException | None = None  # raised at the end of the block
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def work(self) -> None:
        """What it does."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()
        if self.failure is not None:
            raise self.failure

    def _run(self) -> None:
        try:
            while not self._stopping.is_set():
                self.work()
        except BaseException as failure:  # noqa: BLE001 - raised on the test's thread
            self.failure = failure


class Watcher(Repeated):
    """Hears all changes from revision 1 on; where some are forgotten, it begins another watch."""

    def __init__(self, ask: Ask, **options: bool) -> None:
        self.reports: list[WatchReport] = []
        self.revision = 1  # all is heard up to here
        self.is_reading = threading.Event()
        self.is_reading.set()
        self._ask = ask
        self._options: dict[str, Any] = {"previous": True} | options
        self._begin(1)
        super().__init__()

    def work(self) -> None:
        """One question; the revision of an answer is a progress mark."""
        self.is_reading.wait()
        answer = self._ask(self._watching.next())
        if isinstance(answer, int):
            assert answer > self.revision, "what is left was refused"
            self._begin(answer)
        elif answer is not None:
            mark = Event(b"", None, answer.revision, 0, None)
            self.reports[-1].responses.append([*answer.events, mark])
            self._watching.take(answer)
            self.revision = answer.revision

    def _begin(self, after: int) -> None:
        self.reports.append(WatchReport(*key_range(PREFIX), after, **self._options))
        self._watching = WatchLoop(PREFIX, after=after, **self._options)
        self.revision = after


class Writer(Repeated):
    """Puts and deletes some keys, one or several in a revision."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.written: list[Event] = []
        self._last: dict[bytes, Event] = {}
        self._clerk = Clerk(endpoints, timeout=30)
        self._numbers = count()
        super().__init__()

    @property
    def revision(self) -> int:
        """That of the last acknowledged write."""
        return self.written[-1].revision if self.written else 1

    def work(self) -> None:
        """One write, and the events that it makes."""
        number = next(self._numbers)
        keys = [b"%s%d" % (PREFIX.encode(), (number + step) % 7) for step in range(number % 3 + 1)]
        value = None if number % 5 == 0 else b"%d" % number
        write = [op.delete(key) if value is None else op.put(key, value) for key in keys]
        self._clerk.txn(then=[*write, op.put("elsewhere", "")])
        for key in sorted(keys):
            before = self._last.get(key, Event(key, None, 0, 0, None))
            if value or before.value:
                version = before.version + 1 if value else 0
                revision = self._clerk.revision
                created = (before.create_revision or revision) if value else 0
                self._last[key] = Event(key, value, revision, version, before.item, created)
                self.written.append(self._last[key])

    def __exit__(self, *given: object) -> None:
        super().__exit__(*given)
        self._clerk.close()


def asking_clerk(clerk: Clerk) -> Ask:
    """As programs do; the clerk chooses the node."""

    def ask(request: Request[WatchResponse]) -> WatchResponse | int | None:
        try:
            return clerk.call(request._replace(timeout=PATIENCE_S))
        except Compacted as error:
            return error.limit
        except KvorumError:
            return None

    return ask


@contextmanager
def asking_nodes(endpoints: Sequence[str], first: int) -> Iterator[Ask]:
    """Ask one node, and the next one only if there is no answer."""
    order = islice(cycle(endpoints), first, None)
    clerk = RawClerk(next(order), PATIENCE_S)
    numbers = count(1)

    def ask(request: Request[WatchResponse]) -> WatchResponse | int | None:
        nonlocal clerk
        number = next(numbers)
        answer = clerk.ask(ReadRequest(number, WAIT, (encode(request.command),)))
        if isinstance(answer, ReadResponse):
            assert answer.request_id == number
            reason, *told = answer.values[0]
            if reason == ErrorCode.OK:
                news: WatchResponse = request.returns(tuple(told))
                return news
            assert reason == ErrorCode.COMPACTED
            return int(told[0])
        clerk.close()
        clerk = RawClerk(next(order), PATIENCE_S)
        return None

    try:
        yield ask
    finally:
        clerk.close()
