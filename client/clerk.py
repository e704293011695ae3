"""The Clerk for ordinary programs: blocking calls, futures and pipelines, from any thread.

with Clerk("127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103") as clerk:
    clerk.put("colour", "red")
    assert clerk.get("colour") == b"red"
"""

import random
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Self, TypeVar, cast

from ..actors.clerk.threaded import ClerkLoop, Promise, SpaceLoop, Waiter
from ..kv.client.dialogues import Dialogue, Pages, count
from ..kv.client.draft import Draft
from ..kv.client.op import Item, Request, Text, WatchResponse, name_of
from ..kv.client.watch import Watching
from ..kv.commands.command import Rejected
from ..messages.client import Status
from .arguments import TIMEOUT_S, GivenLogin, Servers, requests_of, target_of
from .errors import Compacted, KvorumError, all_done, result_or_error
from .lease import Lease, Renewals
from .status import ask_all
from .txn import ATTEMPTS_MAX, PAUSE_S, OpenTransaction, conflict, impossible
from .verbs import Verbs
from .watch import Watch

T = TypeVar("T")

PIPELINE_CALLS_MAX = 16_384
"""Calls of a pipeline, or of a batch, on their way; at the bound the next one waits for the first
of them."""


class Clerk(Verbs):
    """One cluster's keys; safe to share between threads, made anew after a fork."""

    _space = b""  # the name of its space

    def __init__(
        self,
        servers: Servers,
        timeout: float = TIMEOUT_S,
        login: GivenLogin = None,
        public_key: str | None = None,
    ) -> None:
        """Servers: config.yaml, or host:port of some nodes; timeout: of calls, in seconds.

        login: a user and its password, or the file of a key, where the cluster asks for one.
        public_key: of the cluster, for nodes on other machines, unless a file here has it.
        """
        self.target = target_of(servers, login, public_key)  # enough to make an equal clerk
        self._loop = ClerkLoop(self.target, timeout)
        self._end = weakref.finalize(self, self._loop.close)
        self._renewals = Renewals(self)
        self.futures = Futures(self._loop)

    def call(self, request: Request[T]) -> T:
        """Do what is requested, and return what it leads to; put, get and all others use this."""
        self._loop.check_may_wait()
        return self._loop.wait_for(self._loop.submit(Waiter(request)))

    def scan(self, *given: Any, **named: Any) -> Iterator[Item]:  # noqa: ANN401 - as Pages takes
        """The items of a range, one page in memory at a time, all as of one revision."""
        pages = Pages(*given, **named)
        while (request := pages.next()) is not None:
            yield from pages.take(self.call(request))

    def count(self, *given: Any, **named: Any) -> int:  # noqa: ANN401 - as dialogues.count takes
        """How many keys a range has."""
        return self._ask(count(*given, **named))

    def batch(self, requests: Iterable[Request[Any]]) -> list[Any]:
        """Do independent operations, which travel together; returns their results in order.

        An error does not stop the others: BatchFailed is raised at the end, and has all results.
        """
        self._loop.check_may_wait()
        waiting = [Waiter(request) for request in requests_of(requests)]
        results: list[Any] = []
        for first in range(0, len(waiting), PIPELINE_CALLS_MAX):
            some = waiting[first : first + PIPELINE_CALLS_MAX]
            calls = [result_or_error(self._loop.submit, waiter) for waiter in some]
            results += [
                result_or_error(self._loop.wait_for, call) if isinstance(call, Waiter) else call
                for call in calls
            ]
        return all_done(results)

    def watch(self, *given: Any, **named: Any) -> Watch:  # noqa: ANN401 - as Watching
        """What is changed in a range from now on, or after a revision: in order, none twice.

        It waits for the next event, and goes on wherever servers are left to answer.
        """
        watching = Watching(*given, **named)
        if not watching.is_begun:
            watching.take(self.call(watching.next()))  # now, and not when somebody looks
        return Watch(watching, self._call_for_watch)

    def lease(self, ttl: float) -> Lease:
        """A lease that is kept alive in the background, for `with`: its keys end with it.

        If this process dies or stands still, they end `ttl` seconds after.
        """
        return self._renewals.grant(ttl)

    def space(self, name: Text) -> "Clerk":
        """The same clerk for the keys of that space; it ends with this one."""
        return SpaceClerk(self, name_of(name))

    def transaction(self, timeout: float | None = None) -> OpenTransaction:
        """For `with`: its end writes all or nothing, and raises Conflict if somebody was faster."""
        return OpenTransaction(self._ask, Draft(timeout, self._space))

    def transact(self, decide: Callable[[OpenTransaction], T]) -> T:
        """Let a function read and write, and do it all or nothing; returns what it returns.

        It runs again if something that it has read was changed before it could write.
        """
        for attempt in range(ATTEMPTS_MAX):
            transaction = self.transaction()
            with suppress(Compacted):  # it took so long that what it reads is forgotten
                result = decide(transaction)
                if transaction.commit():
                    return result
            time.sleep(random.uniform(0, PAUSE_S * attempt))
        raise conflict()

    @property
    def revision(self) -> int:
        """The latest revision of the store that an answer to this clerk has told of."""
        return self._loop.revision

    def pipeline(self, timeout: float | None = None) -> "Pipeline":
        """Many calls on their way at a time, for `with`: its end waits for all of them."""
        return Pipeline(self._loop, timeout)

    def status(self, timeout: float = 1.0) -> dict[str, Status | None]:
        """What each known server says of itself; None for those that say nothing in time."""
        endpoints = self._loop.endpoints
        named = {endpoint: endpoint for endpoint in endpoints}
        answers = ask_all(named, timeout, self.target.encryption)
        return {at: answers[at].status if at in answers else None for at in endpoints}

    def close(self) -> None:
        """End what waits, as not applied or unknown; calling it again does nothing."""
        self._end()

    def _call_for_watch(self, request: Request[WatchResponse]) -> Future[WatchResponse]:
        self._loop.check_may_wait()
        return self.futures.call(request)

    def _ask(self, dialogue: Dialogue[T]) -> T:
        """Answer all that it asks."""
        try:
            request = next(dialogue)
            while True:
                request = dialogue.send(self.call(request))
        except StopIteration as end:
            return cast("T", end.value)
        except Rejected as error:
            raise impossible(error) from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class SpaceClerk(Clerk):
    """A clerk for the keys of one space, which another clerk serves."""

    def __init__(self, clerk: Clerk, space: bytes) -> None:
        self.target = clerk.target
        self._clerk = clerk  # it lives as long as this one
        self._space = space
        self._loop = cast("ClerkLoop", SpaceLoop(clerk._loop, space))  # noqa: SLF001 - a part of it
        self.futures = Futures(self._loop)

    def lease(self, ttl: float) -> Lease:
        """It may have keys of all spaces."""
        return self._clerk.lease(ttl)

    def close(self) -> None:
        """The other clerk goes on."""


class Futures(Verbs):
    """The calls of a clerk, each returning at once with a concurrent.futures.Future."""

    def __init__(self, loop: ClerkLoop) -> None:
        self._loop = loop

    def call(self, request: Request[T]) -> Future[T]:
        """As Clerk.call, but the result comes later."""
        return self._loop.leave(self._loop.submit(Promise(request)))


class Pipeline(Verbs):
    """Calls that do not wait for each other; writes take effect in the order of the calls.

    Each call returns at once; its result() waits, and gives or raises what the call led to. The
    end of the `with` block waits for all, and raises the first error.
    """

    def __init__(self, loop: ClerkLoop, timeout: float | None) -> None:
        self._loop = loop
        self._timeout = timeout
        self._calls: deque[Waiter[Any]] = deque()
        self._error: KvorumError | None = None

    def call(self, request: Request[T]) -> Waiter[T]:
        """As Clerk.call, but the result comes later; waits while too many are on their way."""
        self._loop.check_may_wait()
        if len(self._calls) >= PIPELINE_CALLS_MAX:
            self._wait_for_first()
        if request.timeout is None:
            request = request._replace(timeout=self._timeout)
        waiter = self._loop.submit(Waiter(request))
        self._calls.append(waiter)
        return self._loop.leave(waiter)

    def wait(self) -> None:
        """Until all calls have ended; raises the first error since the last wait."""
        while self._calls:
            self._wait_for_first()
        error, self._error = self._error, None
        if error is not None:
            raise error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.wait()

    def _wait_for_first(self) -> None:
        try:
            self._calls.popleft().result()
        except KvorumError as error:
            self._error = self._error or error
