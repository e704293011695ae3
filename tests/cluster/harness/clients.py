"""Clients that record their calls, and checks on the recorded histories.

An acknowledged append must appear exactly once and in order, a refused one must not appear, and one
with an unknown outcome may appear at most once.
"""

import threading
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from random import Random
from typing import ClassVar, NamedTuple

from kvorum import Clerk, KvorumError, NotApplied, OutcomeUnknown, op
from kvorum.kv.clerk.op import Request
from kvorum.kv.commands.command import Key, Signed, Value
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.put import Append, Put
from kvorum.net.keys import client_port_keys
from kvorum.sim.invariants.linearizable import NEVER, ObservedOperation, Verdict, check
from tests.cluster.harness.cluster import Cluster
from tests.cluster.harness.raw_clerk import RawClerk
from tests.support.waiting import pause, until

TIMEOUT_S = 30.0
"""Long enough that most calls have a known outcome even on a busy machine."""

PIPELINE_INTERVAL_S = 0.02

ACKNOWLEDGED, REFUSED, UNKNOWN = "acknowledged", "refused", "unknown"

OUTCOMES = {type(None): ACKNOWLEDGED, OutcomeUnknown: UNKNOWN}
"""Outcomes by exception type. Any other error means that the write was not applied."""


class Attempt(NamedTuple):
    """An append and its outcome."""

    text: bytes
    outcome: str


class Client:
    """A client that records all of its calls."""

    def __init__(self, clerk: Clerk, timeout_s: float = TIMEOUT_S) -> None:
        self.history: list[ObservedOperation] = []
        self.attempts: dict[bytes, list[Attempt]] = {}  # by key; each key has a single writer
        self.acknowledged_at: list[float] = []
        self._clerk = clerk
        self._timeout_s = timeout_s

    def put(self, key: bytes, value: bytes) -> str:
        """Put a value and return the outcome."""
        return self._write(Put(Key(key), Value(value)))

    def append(self, key: bytes, text: bytes) -> str:
        """Append to a key and return the outcome."""
        return self._write(Append(Key(key), Value(text)))

    def increment(self, key: bytes) -> str:
        """Add 1 to a counter and return the outcome."""
        return self._write(Increment(Key(key), Signed(1), 0))

    def append_own(self, key: bytes, text: bytes) -> Attempt:
        """Append a unique text to one of this client's keys, and record the attempt."""
        attempt = Attempt(text, self.append(key, text))
        self.attempts.setdefault(key, []).append(attempt)
        return attempt

    def append_together(self, key: bytes, texts: Sequence[bytes]) -> None:
        """Pipeline appends to one of this client's keys. They are applied in order."""
        futures = [
            self._clerk.submit(op.append(key, text, timeout=self._timeout_s)) for text in texts
        ]
        attempts = self.attempts.setdefault(key, [])
        for text, future in zip(texts, futures, strict=True):
            error = future.exception()
            outcome = OUTCOMES.get(type(error), REFUSED)
            attempts.append(Attempt(text, outcome))
            if outcome == ACKNOWLEDGED:
                self.acknowledged_at.append(time.monotonic())

    def get(self, key: bytes) -> bytes | None:
        """Do a linearizable read. Return b"" for a missing key, and None if the read fails."""
        called = time.monotonic()
        try:
            value: bytes | None = self._clerk.get(key, None, timeout=self._timeout_s)
        except NotApplied:
            return None
        self.history.append(ObservedOperation(called, time.monotonic(), Get(Key(key)), value))
        return value or b""

    def _write(self, command: Put | Append | Increment) -> str:
        called = time.monotonic()
        outcome, result = ACKNOWLEDGED, None
        try:
            result = self._clerk.call(Request[int](command, self._timeout_s))
        except NotApplied:
            return REFUSED
        except OutcomeUnknown:
            outcome = UNKNOWN
        now = time.monotonic()
        returned = now if outcome == ACKNOWLEDGED else NEVER
        self.history.append(ObservedOperation(called, returned, command, result))
        if outcome == ACKNOWLEDGED:
            self.acknowledged_at.append(now)
        return outcome


Work = Callable[[Client, int, Random], None]
"""One step of a workload. It receives the client, the client's number and its random generator."""


class Workload:
    """Several concurrent clients, each with its own thread and Clerk."""

    running: ClassVar[set[Workload]] = set()

    def __init__(
        self,
        endpoints: Sequence[str],
        count: int,
        work: Work,
        timeout_s: float = TIMEOUT_S,
        space: str = "",
    ) -> None:
        """Start the clients. Each one repeats `work` until stop() is called."""
        self._stopping = threading.Event()
        self._failures: list[BaseException] = []
        self._clerks = [Clerk(endpoints) for _ in range(count)]
        self.clients = [Client(clerk.space(space), timeout_s) for clerk in self._clerks]
        self._threads = [
            threading.Thread(target=self._run, args=(client, number, work), daemon=True)
            for number, client in enumerate(self.clients)
        ]
        self.running.add(self)
        for thread in self._threads:
            thread.start()

    @property
    def acknowledged(self) -> int:
        """The number of acknowledged writes so far."""
        return sum(len(client.acknowledged_at) for client in self.clients)

    def wait_for(self, more: int, seconds: float = 60.0, *, ok: bool = False) -> bool:
        """Wait for `more` acknowledged writes.

        With `ok`, return False on timeout instead of failing.
        """
        goal = self.acknowledged + more
        return until(
            lambda: bool(self._failures) or self.acknowledged >= goal,
            seconds,
            f"{more} more writes",
            ok=ok,
        )

    def stop(self) -> list[ObservedOperation]:
        """Let the current calls finish, then return the combined history of all clients."""
        self._stopping.set()
        for thread in self._threads:
            thread.join(TIMEOUT_S * 2)
        assert not any(thread.is_alive() for thread in self._threads), "a call never returned"
        self.abort()
        if self._failures:
            raise self._failures[0]
        return [operation for client in self.clients for operation in client.history]

    def abort(self) -> None:
        """Stop the clients without waiting for their calls."""
        self._stopping.set()
        for clerk in self._clerks:
            clerk.close()
        self.running.discard(self)

    def attempts(self) -> dict[bytes, list[list[Attempt]]]:
        """Return, for each key, every client's append attempts in order."""
        by_key: dict[bytes, list[list[Attempt]]] = {}
        for client in self.clients:
            for key, attempts in client.attempts.items():
                by_key.setdefault(key, []).append(attempts)
        return by_key

    def longest_gap_s(self, since: float = 0) -> float:
        """Return the longest interval after `since` without an acknowledged write."""
        times = sorted(
            timestamp
            for client in self.clients
            for timestamp in list(client.acknowledged_at)
            if timestamp >= since
        )
        return max((late - early for early, late in pairwise([since or times[0], *times])))

    def _run(self, client: Client, number: int, work: Work) -> None:
        rng = Random(number)
        try:
            while not self._stopping.is_set():
                work(client, number, rng)
        except BaseException as failure:  # noqa: BLE001 - stop() raises it on the test's thread
            self._failures.append(failure)


def own_key(number: int) -> bytes:
    """Return the key that only this client writes to."""
    return b"own/%d" % number


def append_to_own_key(client: Client, number: int, rng: Random) -> None:
    """Append to the client's own key and sometimes read it, like TinyKV's generic client."""
    key = own_key(number)
    step = len(client.attempts.get(key, ()))
    client.append_own(key, b"x %d %d y" % (number, step))
    if rng.random() < 0.2:
        value = client.get(key)
        if value is not None:
            assert_appended(value, [client.attempts[key]])


def append_in_pipelines(client: Client, number: int, _: Random) -> None:
    """Pipeline fifty appends to a new key, at a rate that leaves CPU time for restarting nodes."""
    pause(PIPELINE_INTERVAL_S)
    key = b"own/%d/%d" % (number, len(client.attempts))
    client.append_together(key, [b"%d;" % step for step in range(100, 150)])


def put_and_append_anywhere(client: Client, number: int, rng: Random) -> None:
    """Put, append and get on a few keys that all clients share."""
    key = b"shared/%d" % rng.randrange(4)
    step = len(client.history)
    roll = rng.random()
    if roll < 0.3:
        client.put(key, b"%d.%d;" % (number, step))
    elif roll < 0.6:
        client.append(key, b"%d.%d;" % (number, step))
    else:
        client.get(key)


def assert_linearizable(history: Sequence[ObservedOperation]) -> None:
    """Check that the history is linearizable and that revisions agree with real-time order."""
    finding = check(history)
    assert finding.verdict is Verdict.LINEARIZABLE, finding
    writes = [
        operation
        for operation in history
        if isinstance(operation.command, Put | Append) and operation.returned != NEVER
    ]
    by_revision = sorted(writes, key=lambda write: write.result)
    for earlier, later in pairwise(by_revision):
        assert earlier.result < later.result, f"two writes share a revision: {earlier}, {later}"
    latest_call = 0.0
    for write in by_revision:
        latest_call = max(latest_call, write.called)
        assert write.returned >= latest_call, f"revision contradicts real-time order: {write}"


def assert_appended(value: bytes, attempts: Iterable[Sequence[Attempt]]) -> None:
    """Check that acknowledged appends appear once and in order, and refused ones never."""
    for client_attempts in attempts:
        previous = 0
        for text, outcome in client_attempts:
            count = value.count(text)
            allowed = {ACKNOWLEDGED: (1,), REFUSED: (0,), UNKNOWN: (0, 1)}[outcome]
            assert count in allowed, f"{outcome} {text!r} appears {count} times"
            if count:
                position = value.index(text)
                assert position >= previous, f"{text!r} is out of order"
                previous = position


def assert_nothing_lost(cluster: Cluster, workload: Workload) -> None:
    """Check every single-writer key against the appends recorded for it."""
    with Clerk(cluster.endpoints(), timeout=TIMEOUT_S) as clerk:
        for key, attempts in workload.attempts().items():
            assert_appended(clerk.get(key), attempts)


def get(cluster: Cluster, key: bytes, ids: Iterable[int] | None = None) -> bytes:
    """Read a value with a new clerk."""
    with Clerk(cluster.target(ids), timeout=TIMEOUT_S) as clerk:
        return clerk.get(key)


def put(
    cluster: Cluster,
    key: bytes,
    value: bytes,
    ids: Iterable[int] | None = None,
    timeout_s: float = TIMEOUT_S,
) -> str:
    """Put a value with a new clerk and return the outcome."""
    with Clerk(cluster.target(ids), timeout=timeout_s) as clerk:
        return Client(clerk, timeout_s).put(key, value)


def replicas(cluster: Cluster, key: bytes, *ids: int) -> dict[int, bytes | None]:
    """Return a key's value on each node (default: all) once it has applied the whole log."""
    cluster.caught_up(*ids)
    by_node: dict[int, bytes | None] = {}
    for node_id in ids or cluster.ids:
        is_encrypted = cluster.target().encryption.covers(cluster.nodes[node_id].endpoint)
        keys = client_port_keys(cluster.key) if is_encrypted else None
        with RawClerk(cluster.nodes[node_id].endpoint, key=keys) as clerk:
            by_node[node_id] = clerk.read_when_ready(key)
    return by_node


def assert_agreed(cluster: Cluster, key: bytes, value: bytes, *ids: int) -> None:
    """Check that these nodes (default: all) have this value."""
    by_node = replicas(cluster, key, *ids)
    assert set(by_node.values()) == {value}, by_node


def fails(call: Callable[[], object]) -> bool:
    """Return whether the call raises a KvorumError."""
    try:
        call()
    except KvorumError:
        return True
    return False
