"""Clients of a cluster under test, which record their calls, and the checks of these records.

An acknowledged append must be there once, in order; a refused one must not be there; one with an
unknown outcome may be there or not.
"""

import threading
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from random import Random
from typing import NamedTuple

from kvorum import Clerk, KvorumError, NotApplied, OutcomeUnknown, op
from kvorum.actors.net.keys import client_port_keys
from kvorum.kv.client.op import Request
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Append, Put
from kvorum.sim.invariants.linearizable import NEVER, ObservedOperation, Verdict, check
from tests.cluster.harness.cluster import Cluster, until
from tests.cluster.harness.raw_clerk import RawClerk

TIMEOUT_S = 30.0
"""Timeout of calls: long enough for a busy machine, so that most outcomes are known."""

ACKNOWLEDGED, REFUSED, UNKNOWN = "acknowledged", "refused", "unknown"

OUTCOMES = {type(None): ACKNOWLEDGED, OutcomeUnknown: UNKNOWN}
"""The outcome by the type of the exception; all others mean that nothing was done."""


class Attempt(NamedTuple):
    """An append and its outcome."""

    text: bytes
    outcome: str


class Client:
    """A client that records all of its calls."""

    def __init__(self, clerk: Clerk, timeout_s: float = TIMEOUT_S) -> None:
        self.history: list[ObservedOperation] = []
        self.attempts: dict[bytes, list[Attempt]] = {}  # by key; no other client writes these keys
        self.acknowledged_at: list[float] = []
        self._clerk = clerk
        self._timeout_s = timeout_s

    def put(self, key: bytes, value: bytes) -> str:
        """Put a value; returns the outcome."""
        return self._write(Put(Key(key), Value(value)))

    def append(self, key: bytes, text: bytes) -> str:
        """Append a text; returns the outcome."""
        return self._write(Append(Key(key), Value(text)))

    def append_own(self, key: bytes, text: bytes) -> Attempt:
        """Append a new text to a key of this client, and record the attempt."""
        attempt = Attempt(text, self.append(key, text))
        self.attempts.setdefault(key, []).append(attempt)
        return attempt

    def append_together(self, key: bytes, texts: Sequence[bytes]) -> None:
        """Append all texts at once to a key of this client; they take effect in this order."""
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
        """Read a value, linearizable; empty if there is none, None without an answer."""
        called = time.monotonic()
        try:
            value: bytes | None = self._clerk.get(key, None, timeout=self._timeout_s)
        except NotApplied:
            return None
        self.history.append(ObservedOperation(called, time.monotonic(), Get(Key(key)), value))
        return value or b""

    def _write(self, command: Put | Append) -> str:
        called = time.monotonic()
        outcome, revision = ACKNOWLEDGED, None
        try:
            revision = self._clerk.call(Request[int](command, self._timeout_s))
        except NotApplied:
            return REFUSED
        except OutcomeUnknown:
            outcome = UNKNOWN
        now = time.monotonic()
        returned = now if outcome == ACKNOWLEDGED else NEVER
        self.history.append(ObservedOperation(called, returned, command, revision))
        if outcome == ACKNOWLEDGED:
            self.acknowledged_at.append(now)
        return outcome


Work = Callable[[Client, int, Random], None]
"""One step of a client: gets the client, its number, and its random numbers."""


class Crowd:
    """Several clients, each with its own thread and Clerk."""

    def __init__(
        self, endpoints: Sequence[str], count: int, work: Work, timeout_s: float = TIMEOUT_S
    ) -> None:
        """Start them; each repeats `work` until stop()."""
        self._stopping = threading.Event()
        self._failures: list[BaseException] = []
        self._clerks = [Clerk(endpoints) for _ in range(count)]
        self.clients = [Client(clerk, timeout_s) for clerk in self._clerks]
        self._threads = [
            threading.Thread(target=self._run, args=(client, number, work), daemon=True)
            for number, client in enumerate(self.clients)
        ]
        for thread in self._threads:
            thread.start()

    @property
    def acknowledged(self) -> int:
        """The number of acknowledged writes so far."""
        return sum(len(client.acknowledged_at) for client in self.clients)

    def wait_for(self, more: int, seconds: float = 60.0, *, ok: bool = False) -> bool:
        """Wait for so many more writes; if `ok` is set, it is no error if they take too long."""
        goal = self.acknowledged + more
        return until(
            lambda: bool(self._failures) or self.acknowledged >= goal,
            seconds,
            f"{more} more writes",
            ok=ok,
        )

    def stop(self) -> list[ObservedOperation]:
        """Stop after the present calls; returns the history of all clients."""
        self._stopping.set()
        for thread in self._threads:
            thread.join(TIMEOUT_S * 2)
        assert not any(thread.is_alive() for thread in self._threads), "a call never ended"
        for clerk in self._clerks:
            clerk.close()
        if self._failures:
            raise self._failures[0]
        return [found for client in self.clients for found in client.history]

    def attempts(self) -> dict[bytes, list[list[Attempt]]]:
        """The appends to each key, in order, by client."""
        found: dict[bytes, list[list[Attempt]]] = {}
        for client in self.clients:
            for key, attempts in client.attempts.items():
                found.setdefault(key, []).append(attempts)
        return found

    def longest_gap_s(self, since: float = 0) -> float:
        """The longest time since then without an acknowledged write."""
        times = sorted(
            at for client in self.clients for at in list(client.acknowledged_at) if at >= since
        )
        return max((late - early for early, late in pairwise([since or times[0], *times])))

    def _run(self, client: Client, number: int, work: Work) -> None:
        chance = Random(number)
        try:
            while not self._stopping.is_set():
                work(client, number, chance)
        except BaseException as failure:  # noqa: BLE001 - stop() raises it on the test's thread
            self._failures.append(failure)


def own_key(number: int) -> bytes:
    """The key to which only this client writes."""
    return b"own/%d" % number


def append_to_own_key(client: Client, number: int, chance: Random) -> None:
    """As TinyKV's generic client: append to its own key, and sometimes read it."""
    key = own_key(number)
    turn = len(client.attempts.get(key, ()))
    client.append_own(key, b"x %d %d y" % (number, turn))
    if chance.random() < 0.2:
        value = client.get(key)
        if value is not None:
            assert_appended(value, [client.attempts[key]])


def append_in_pipelines(client: Client, number: int, _: Random) -> None:
    """Send fifty appends at a time, each time to another key."""
    key = b"own/%d/%d" % (number, len(client.attempts))
    client.append_together(key, [b"%d;" % turn for turn in range(100, 150)])


def put_and_append_anywhere(client: Client, number: int, chance: Random) -> None:
    """Put, append and get on a few keys that all clients share."""
    key = b"shared/%d" % chance.randrange(4)
    turn = len(client.history)
    what = chance.random()
    if what < 0.3:
        client.put(key, b"%d.%d;" % (number, turn))
    elif what < 0.6:
        client.append(key, b"%d.%d;" % (number, turn))
    else:
        client.get(key)


def assert_linearizable(history: Sequence[ObservedOperation]) -> None:
    """Check that the history is linearizable, in the order of the writes' revisions."""
    finding = check(history)
    assert finding.verdict is Verdict.LINEARIZABLE, finding
    writes = [found for found in history if not found.is_read and found.returned != NEVER]
    by_revision = sorted(writes, key=lambda write: write.result)
    for earlier, later in pairwise(by_revision):
        assert earlier.result < later.result, f"one revision of two writes: {earlier}, {later}"
    latest_call = 0.0
    for write in by_revision:
        latest_call = max(latest_call, write.called)
        assert write.returned >= latest_call, f"not in the order of revisions: {write}"


def assert_appended(value: bytes, attempts: Iterable[Sequence[Attempt]]) -> None:
    """Check that each client's acknowledged appends are there once and in order, and no refused."""
    for of_client in attempts:
        place = 0
        for text, outcome in of_client:
            count = value.count(text)
            allowed = {ACKNOWLEDGED: (1,), REFUSED: (0,), UNKNOWN: (0, 1)}[outcome]
            assert count in allowed, f"{outcome} {text!r} is there {count} times"
            if count:
                found = value.index(text)
                assert found >= place, f"{text!r} is out of order"
                place = found


def assert_nothing_lost(cluster: Cluster, crowd: Crowd) -> None:
    """Check all keys to which only one client appended."""
    with Clerk(cluster.endpoints(), timeout=TIMEOUT_S) as clerk:
        for key, attempts in crowd.attempts().items():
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
    """Put a value with a new clerk; returns the outcome."""
    with Clerk(cluster.target(ids), timeout=timeout_s) as clerk:
        return Client(clerk, timeout_s).put(key, value)


def replicas(cluster: Cluster, key: bytes, *ids: int) -> dict[int, bytes | None]:
    """The value on each of these nodes, or all, after they have applied the whole log."""
    cluster.caught_up(*ids)
    found: dict[int, bytes | None] = {}
    for at in ids or cluster.ids:
        is_encrypted = cluster.target().encryption.covers(cluster.nodes[at].endpoint)
        keys = client_port_keys(cluster.key) if is_encrypted else None
        with RawClerk(cluster.nodes[at].endpoint, key=keys) as clerk:
            values = clerk.read(key)
            assert values is not None, f"node {at} does not answer"
            found[at] = values[0]
    return found


def assert_agreed(cluster: Cluster, key: bytes, value: bytes, *ids: int) -> None:
    """Check that these nodes, or all, have this value."""
    found = replicas(cluster, key, *ids)
    assert set(found.values()) == {value}, found


def fails(call: Callable[[], object]) -> bool:
    """Whether a call of a clerk fails."""
    try:
        call()
    except KvorumError:
        return True
    return False
