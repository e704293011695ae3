"""The Clerk for asyncio: every call is a future, all calls of one moment travel in one frame.

async with AsyncClerk("config.yaml") as clerk:
    await clerk.put("colour", "red")
    assert await clerk.get("colour") == b"red"
"""

import asyncio
import os
import random
import time
from asyncio import Future
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any, Self, TypeVar, cast

from ..actors.clerk.aio import BatchedClerk, batching_of
from ..actors.clerk.connections import Connections
from ..kv.client.dialogues import Dialogue, Pages, count
from ..kv.client.draft import Draft
from ..kv.client.op import Item, Request, Text, in_space, name_of
from ..kv.client.outcomes import Ok, Settled
from ..kv.client.read_calls import ReadCall
from ..kv.client.watch import Watching
from ..kv.commands import encode
from ..kv.commands.command import Rejected
from ..messages.client import Operation, Status
from ..messages.errors import ErrorCode
from .arguments import TIMEOUT_S, GivenLogin, Servers, level_of, requests_of, target_of
from .errors import ClerkClosed, Compacted, all_done, error_of, key_in
from .lease import AsyncLease, AsyncRenewals
from .status import ask_all
from .txn import ATTEMPTS_MAX, PAUSE_S, AsyncOpenTransaction, conflict, impossible
from .verbs import Verbs
from .watch import AsyncWatch, SharedReads

T = TypeVar("T")


class AsyncClerk(Verbs):
    """One cluster's keys, for the tasks of one event loop; made anew after a fork."""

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
        self._timeout_s = timeout
        self._process = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None  # that of the first call
        self._descriptors: list[int] = []
        self.target = target_of(servers, login, public_key)  # enough to make an equal clerk
        self._connections = Connections(self.target, self._on_connection)
        self._router = self._connections.router
        self._batched: BatchedClerk | None = None
        self._is_closed = False
        self._renewals = AsyncRenewals(self)
        self._shared_reads = SharedReads(self.call)

    def call(self, request: Request[T]) -> Future[T]:
        """Do what is requested; put, get and all others use this."""
        command, timeout_s, level, *_ = request
        operation = encode(command)
        future = self._begin(operation)
        deadline = time.monotonic() + (self._timeout_s if timeout_s is None else timeout_s)
        if level is None:
            self._router.write((future, request), operation, deadline)
        else:
            read = ReadCall((future, request), operation, deadline)
            self._router.read(level_of(level), read)
        return future

    async def scan(self, *given: Any, **named: Any) -> AsyncIterator[Item]:  # noqa: ANN401
        """The items of a range, one page in memory at a time, all as of one revision."""
        pages = Pages(*given, **named)
        while (request := pages.next()) is not None:
            for item in pages.take(await self.call(request)):
                yield item

    async def count(self, *given: Any, **named: Any) -> int:  # noqa: ANN401 - as dialogues.count
        """How many keys a range has."""
        return await self._ask(count(*given, **named))

    async def batch(self, requests: Iterable[Request[Any]]) -> list[Any]:
        """Do independent operations; returns their results in order.

        An error does not stop the others: BatchFailed is raised at the end, and has all results.
        """
        calls = [self.call(request) for request in requests_of(requests)]
        return all_done(await asyncio.gather(*calls, return_exceptions=True))

    def watch(self, *given: Any, **named: Any) -> AsyncWatch:  # noqa: ANN401
        """What is changed in a range from now on, or after a revision: in order, none twice.

        It waits for the next event, and goes on wherever servers are left to answer.
        """
        return AsyncWatch(Watching(*given, **named), self._shared_reads.call)

    async def lease(self, ttl: float) -> AsyncLease:
        """A lease that is kept alive in the background, for `async with`: its keys end with it.

        If this process dies or stands still, they end `ttl` seconds after.
        """
        return await self._renewals.grant(ttl)

    def space(self, name: Text) -> "AsyncClerk":
        """The same clerk for the keys of that space; it ends with this one."""
        return AsyncSpaceClerk(self, name_of(name))

    def transaction(self, timeout: float | None = None) -> AsyncOpenTransaction:
        """For `async with`: its end writes all or nothing, and raises Conflict if overtaken."""
        return AsyncOpenTransaction(self._ask, Draft(timeout, self._space))

    async def transact(self, decide: Callable[[AsyncOpenTransaction], Awaitable[T]]) -> T:
        """Let a function read and write, and do it all or nothing; returns what it returns.

        It runs again if something that it has read was changed before it could write.
        """
        for attempt in range(ATTEMPTS_MAX):
            transaction = self.transaction()
            with suppress(Compacted):  # it took so long that what it reads is forgotten
                result = await decide(transaction)
                if await transaction.commit():
                    return result
            await asyncio.sleep(random.uniform(0, PAUSE_S * attempt))
        raise conflict()

    @property
    def revision(self) -> int:
        """The latest revision of the store that an answer to this clerk has told of."""
        return self._router.revision

    @property
    def secret(self) -> bytes:
        """The secret derived from this clerk's password, once a server has sent the salt."""
        return self._router.secret

    async def status(self, timeout: float = 1.0) -> dict[str, Status | None]:  # noqa: ASYNC109
        """What each known server says of itself; None for those that say nothing in time."""
        endpoints = self._router.endpoints
        named = {endpoint: endpoint for endpoint in endpoints}
        answers = await asyncio.to_thread(ask_all, named, timeout, self.target.encryption)
        return {at: answers[at].status if at in answers else None for at in endpoints}

    def close(self) -> None:
        """End what waits, as not applied or unknown; calling it again does nothing."""
        if self._is_closed or self._process != os.getpid():
            return
        self._is_closed = True
        settled = self._connections.close()
        if self._loop is None or self._loop.is_closed():
            return  # nobody can wait for a future of that loop any more
        for descriptor in self._descriptors:
            self._loop.remove_reader(descriptor)
        self._tell(settled)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def _ask(self, dialogue: Dialogue[T]) -> T:
        """Answer all that it asks."""
        try:
            request = next(dialogue)
            while True:
                request = dialogue.send(await self.call(request))
        except StopIteration as end:
            return cast("T", end.value)
        except Rejected as error:
            raise impossible(error) from None

    def _begin(self, operation: Operation) -> Future[Any]:
        """A future for one more call, which leaves with all others of this moment."""
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._adopt(loop, operation)
        if self._is_closed:
            raise ClerkClosed(key_in(operation), ErrorCode.CLOSED.message)
        assert self._batched is not None
        if not self._batched.is_called:
            self._batched.call()
        return loop.create_future()

    def _adopt(self, loop: asyncio.AbstractEventLoop, operation: Operation) -> None:
        if self._process != os.getpid():
            reason = "a clerk does not survive a fork: make another one in here"
            raise ClerkClosed(key_in(operation), reason)
        if self._loop is not None:
            reason = "an AsyncClerk serves the event loop of its first call only"
            raise ClerkClosed(key_in(operation), reason)
        self._loop = loop
        self._batched = BatchedClerk(batching_of(loop), self._connections, self._tell)

    def _on_connection(self, descriptor: int) -> None:
        assert self._loop is not None and self._batched is not None
        self._descriptors.append(descriptor)
        self._loop.add_reader(descriptor, self._batched.hear, (descriptor,))

    def _tell(self, settled: list[Settled]) -> None:
        for token, outcome in settled:
            future, request = token
            if future.done():
                continue  # its caller has cancelled it
            if isinstance(outcome, Ok):
                future.set_result(request.returns(*outcome))
            else:
                future.set_exception(error_of(outcome, request.command, self._router.limits))


class AsyncSpaceClerk(AsyncClerk):
    """An AsyncClerk for the keys of one space, which another one serves."""

    def __init__(self, clerk: AsyncClerk, space: bytes) -> None:
        self.target = clerk.target
        self._clerk = clerk
        self._space = space
        self._router = clerk._router  # noqa: SLF001 - a part of it
        self._renewals = clerk._renewals  # noqa: SLF001
        self._shared_reads = SharedReads(self.call)

    def call(self, request: Request[T]) -> Future[T]:
        """As that of the other clerk."""
        return self._clerk.call(in_space(self._space, request))

    def close(self) -> None:
        """The other clerk goes on."""
