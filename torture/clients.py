"""A client that records its calls."""

import asyncio
import inspect
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Any

from ..client import (
    AsyncClerk,
    Clerk,
    Event,
    Item,
    NotApplied,
    OutcomeUnknown,
    Request,
    key_range,
    op,
)
from .history import Operation, Recorder, Version, Write
from .testbed import GUEST, SHARDED_SPACE, SHARDS, USER, Testbed

GROUPS = ("a/", "b/", "c/")
"""The prefixes that play the role of shard keys in the unsharded space."""

KEYS_PER_GROUP = 5
VALUE_PATTERN = rb"v\d{7}"

LONG_TIMEOUT_S = 5.0
"""A client with this timeout retries through a fault."""

SHORT_TIMEOUT_S = 0.5
"""A client with this timeout gives up during a fault, with an unknown outcome."""

PAUSE_S_MIN, PAUSES_MAX = 0.01, 20_000
"""Clients pause longer in a long run, so that its history still fits in memory."""


class Client:
    """One of a workload's clients, with a connection and a session of its own."""

    timeouts_s: tuple[float, ...] = (LONG_TIMEOUT_S, SHORT_TIMEOUT_S)
    """The clients of a workload take these in turn."""

    def __init__(self, workload: str, number: int, testbed: Testbed, recorder: Recorder) -> None:
        self.name = f"{workload}-{number}"
        self.number = number
        self.testbed = testbed
        self.recorder = recorder
        self.settings = testbed.settings
        self.rng = Random(f"{self.settings.seed} {self.name}")
        self.node = list(testbed.nodes)[number % len(testbed.nodes)]
        self.timeout = self.timeouts_s[number % len(self.timeouts_s)]
        self._user = GUEST if workload == GUEST else USER
        self._seen: dict[str, str | None] = {}
        self.db = self._connect()
        self.blocking_db = Clerk(testbed.target(self._user), codec="text", timeout=self.timeout)
        self._thread = ThreadPoolExecutor(1)

    def either_db(self) -> AsyncClerk[str] | Clerk[str]:
        """Return the async or the blocking clerk. Use its recipes through `invoke`."""
        return self.db if self.rng.random() < 0.5 else self.blocking_db

    async def invoke(self, method: Callable[..., Any], *args: object, **kwargs: object) -> Any:  # noqa: ANN401
        """Await an async method, or run a blocking one on this client's thread."""
        call = partial(method, *args, **kwargs)
        if inspect.iscoroutinefunction(method):
            return await call()
        return await asyncio.wrap_future(self._thread.submit(call))

    async def reconnect(self) -> None:
        """Replace the clerk with one that knows only this client's node."""
        old, self.db = self.db, self._connect(self.node)
        await old.aclose()

    async def pause(self) -> None:
        mean = max(PAUSE_S_MIN, self.settings.seconds / PAUSES_MAX)
        await asyncio.sleep(self.rng.uniform(0, 2 * mean))

    def space(self, shard: str) -> AsyncClerk[str]:
        return self.db.space(SHARDED_SPACE) if shard else self.db

    def pick_group(self) -> tuple[str, str]:
        """Return a shard key ("" for the unsharded space), and a key prefix within it."""
        if self.settings.sharded and self.rng.random() < 0.7:
            shard = self.rng.choice(SHARDS)
            return shard, shard
        return "", self.rng.choice(GROUPS)

    def pick_keys(self, group: str, count: int) -> tuple[str, ...]:
        return tuple(f"{group}k{each}" for each in self.rng.sample(range(KEYS_PER_GROUP), count))

    def unique_value(self) -> str:
        return f"v{next(self.recorder.numbers):07}"

    def put(self, key: str, *, ttl: float = 0, lease: int = 0) -> Write:
        return Write("put", key, self.unique_value(), ttl, lease)

    def last_read(self, key: str) -> Version:
        return Version(key, self._seen.get(key))

    def begin(self, kind: str, shard: str = "", **fields: Any) -> Operation:  # noqa: ANN401
        """Describe a call that starts now. `fields` are those of `Operation`."""
        number, now = next(self.recorder.numbers), self.recorder.now()
        user = GUEST if self._user == GUEST else ""
        return Operation(number, self.name, kind, now, now, "unknown", "", shard, user, **fields)

    @contextmanager
    def record(self, *calls: Operation) -> Iterator[None]:
        """Record the outcome of the request in the block, and suppress its failure.

        A request that spans shard keys is described by one operation for each.
        """
        try:
            yield
        except (NotApplied, OutcomeUnknown) as error:
            for call in calls:
                call.outcome = "not-applied" if isinstance(error, NotApplied) else "unknown"
                call.error = type(error).__name__
        else:
            for call in calls:
                call.outcome = "ok"
                self._seen.update((each.key, each.value) for each in call.reads)
        finally:
            for call in calls:
                call.end = self.recorder.now()
                self.recorder.add(call)

    async def run(self, kind: str, shard: str = "", **fields: Any) -> Operation:  # noqa: ANN401
        """Make and record a get, scan, put, append, delete or txn."""
        call = self.begin(kind, shard, **fields)
        with self.record(call):
            await self.send(call)
        return call

    async def send(self, call: Operation) -> None:
        """Send the request that `call` describes, and fill in its result."""
        request = op.with_revision(self._request(call))
        call.revision, result = await self.space(call.shard).call(request)
        match call.kind:
            case "get":
                call.reads = _found(call.keys, [result])
            case "scan":
                call.reads = tuple(map(from_item, result.items))
            case "delete":
                call.succeeded = result
            case "txn":
                call.succeeded, call.reads = result.succeeded, _found(call.keys, result.results)

    async def close(self) -> None:
        await self.db.aclose()
        self.blocking_db.close()
        self._thread.shutdown(wait=False)

    def _connect(self, node: str = "") -> AsyncClerk[str]:
        return AsyncClerk(self.testbed.target(self._user, node), codec="text", timeout=self.timeout)

    def _request(self, call: Operation) -> Request[Any]:
        consistency = self.settings.consistency
        match call.kind:
            case "get":
                return op.lookup(call.keys[0], revision=call.at, consistency=consistency)
            case "scan":
                start, end = key_range(call.prefix)
                return op.page(start, end, revision=call.at, consistency=consistency)
            case "txn":
                when = [
                    op.missing(each.key) if each.value is None else op.value(each.key) == each.value
                    for each in call.when
                ]
                reads = [op.lookup(key) for key in call.keys]
                return op.txn(when, [*reads, *map(to_request, call.writes)], reads)
            case _:
                return to_request(call.writes[0])


class PatientClient(Client):
    """A client for a workload that keeps replacing its clerk.

    A new clerk has to connect, log in and find its region, which takes longer than the short
    timeout on a busy machine. Every call would fail, and the checker would report a stall.
    """

    timeouts_s = (LONG_TIMEOUT_S,)


def to_request(write: Write) -> Request[Any]:
    match write.action:
        case "put":
            return op.put(write.key, write.value, ttl=write.ttl or None, lease=write.lease)
        case "append":
            return op.append(write.key, write.value)
        case "increment":
            return op.increment(write.key)
        case "delete":
            return op.delete(write.key)


def from_item(item: Item[str]) -> Version:
    metadata = item.mod_revision, item.version, item.create_revision, item.lease
    return Version(item.key.decode(), item.value, *metadata)


def from_events(events: Iterable[Event[str]]) -> tuple[Version, ...]:
    return tuple(
        from_item(each.item) if each.item else Version(each.key.decode(), None, each.revision)
        for each in events
        if not each.is_progress
    )


def _found(keys: Iterable[str], items: Iterable[Item[str] | None]) -> tuple[Version, ...]:
    pairs = zip(keys, items, strict=False)  # a transaction's write results follow its reads
    return tuple(from_item(item) if item else Version(key, None) for key, item in pairs)
