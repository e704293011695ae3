"""Watchers that record the events they receive, and a writer that records the expected events."""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count, cycle, islice
from typing import Any, Self

from kvorum import Clerk, Compacted, Event, KvorumError, op
from kvorum.kv.clerk.op import Request
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.clerk.op.results import WatchResponse, make_events
from kvorum.kv.clerk.op.values import key_range
from kvorum.kv.commands import encode
from kvorum.kv.commands.watch import NO_DELETES, Changes
from kvorum.messages.client import OpenWatch, WatchEvents
from kvorum.messages.errors import ErrorCode
from kvorum.sim.invariants.watches import WatchReport
from tests.cluster.harness.raw_clerk import RawClerk

PREFIX = "watched/"

POLL_TIMEOUT_S = 1.0
"""How long a watcher waits for a response before it retries, on the next node if it has a list."""

Poll = Callable[[Request[WatchResponse]], WatchResponse | int | None]
"""Returns the response, the oldest available revision if compacted, or None on timeout."""


class BackgroundLoop:
    """Calls work() repeatedly on its own thread until the `with` block exits."""

    def __init__(self) -> None:
        self.failure: BaseException | None = None  # re-raised by __exit__
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def work(self) -> None:
        """Perform one step."""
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


class Watcher(BackgroundLoop):
    """Watches from revision 1, and starts a new watch whenever its revision is compacted."""

    def __init__(self, poll: Poll, **options: bool) -> None:
        self.reports: list[WatchReport] = []
        self.revision = 1  # all events up to this revision have been received
        self.is_reading = threading.Event()
        self.is_reading.set()
        self._poll = poll
        self._options: dict[str, Any] = {"previous": True} | options
        self._begin(1)
        super().__init__()

    def work(self) -> None:
        """Poll once, and record the response's revision as a progress notification."""
        self.is_reading.wait()
        response = self._poll(self.next_request())
        if isinstance(response, int):
            assert response > self.revision, "an available revision was reported as compacted"
            self._begin(response)
        elif response is not None:
            notification = Event(b"", None, response.revision, 0, None)
            self.reports[-1].responses.append([*response.events, notification])
            self.revision = response.revision

    def next_request(self) -> Request[WatchResponse]:
        """Return the poll that this watcher would send next."""
        return read_changes(*key_range(PREFIX), self.revision, **self._options)

    def _begin(self, after: int) -> None:
        self.reports.append(WatchReport(*key_range(PREFIX), after, **self._options))
        self.revision = after


class Writer(BackgroundLoop):
    """Puts and deletes keys, one or several per revision."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.written: list[Event] = []
        self._last: dict[bytes, Event] = {}
        self._clerk = Clerk(endpoints, timeout=30)
        self._numbers = count()
        super().__init__()

    @property
    def revision(self) -> int:
        """The revision of the last acknowledged write."""
        return self.written[-1].revision if self.written else 1

    def work(self) -> None:
        """Write once, and record the events that the write should produce."""
        number = next(self._numbers)
        keys = [b"%s%d" % (PREFIX.encode(), (number + step) % 7) for step in range(number % 3 + 1)]
        value = None if number % 5 == 0 else b"%d" % number
        write = [op.delete(key) if value is None else op.put(key, value) for key in keys]
        self._clerk.txn(then=[*write, op.put("elsewhere", "")])
        for key in keys:
            before = self._last.get(key, Event(key, None, 0, 0, None))
            if value or before.value:
                version = before.version + 1 if value else 0
                revision = self._clerk.revision
                created = (before.create_revision or revision) if value else 0
                self._last[key] = Event(key, value, revision, version, before.item, created)
                self.written.append(self._last[key])

    def __exit__(self, *exc_info: object) -> None:
        super().__exit__(*exc_info)
        self._clerk.close()


def poll_with_clerk(clerk: Clerk) -> Poll:
    """Poll through a Clerk, which chooses the node. Each poll is a watch of one revision."""

    def poll(request: Request[WatchResponse]) -> WatchResponse | int | None:
        command = request.command
        assert isinstance(command, Changes)
        deletes = not command.options & NO_DELETES
        try:
            with clerk.watch(
                PREFIX, after=command.after, previous=True, deletes=deletes, progress=POLL_TIMEOUT_S
            ) as watch:
                events = [next(watch)]
                while watch.revision < events[0].revision:
                    events.append(next(watch))
            return WatchResponse(events[0].revision, [e for e in events if not e.is_progress])
        except Compacted as error:
            return error.limit
        except KvorumError:
            return None

    return poll


@contextmanager
def poll_nodes(endpoints: Sequence[str], first: int) -> Iterator[Poll]:
    """Poll one node, and move on to the next only if it does not respond."""
    order = islice(cycle(endpoints), first, None)
    clerk = RawClerk(next(order), POLL_TIMEOUT_S)

    def poll(request: Request[WatchResponse]) -> WatchResponse | int | None:
        nonlocal clerk
        # With so little credit, the watch gets one update. The next watch replaces it.
        response = clerk.call(OpenWatch(1, 1, (encode(request.command),)))
        if isinstance(response, WatchEvents):
            update = response.updates[0]
            assert isinstance(request.command, Changes)
            is_current = update.from_revision == request.command.after
            if is_current and update.code == ErrorCode.OK:
                return WatchResponse(
                    update.revision,
                    make_events(
                        response.changes[index] for index in response.pages[update.page][1:]
                    ),
                )
            if is_current and update.code == ErrorCode.COMPACTED:
                return update.limit
        clerk.close()
        clerk = RawClerk(next(order), POLL_TIMEOUT_S)
        return None

    try:
        yield poll
    finally:
        clerk.close()
