"""Finds out which clients cause a node's work, by sampling it as a profiler does (decision 0105).

Work is counted in steps. A request is sampled with a probability that is proportional to its steps,
and its sample stands for the requests that were passed over. None of this is replicated.
"""

import re
from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

from ..messages.client import (
    NAME_BYTES_MAX,
    SAMPLED_KEY_BYTES_MAX,
    Introduction,
    Operation,
    Workload,
    WorkSample,
)
from .commands import COMMANDS, OPCODE
from .commands.command import STEP_BYTES
from .commands.spans import spans_of
from .containment import Containment

PERIOD_S = 5
"""A report covers this many seconds, of which the last one is incomplete."""

REQUEST_STEPS, CALL_STEPS = 30, 3
"""The overhead of a request, or of one slice of a long read, and that of each operation."""

INTERVAL_DIVISOR = 50
"""The mean interval between samples is the current second's work so far, divided by this.

A quiet node therefore samples every request, and a saturated one a few hundred in each second.
"""

GOLDEN_RATIO = (1 + 5**0.5) / 2
"""The fractional parts of its multiples spread evenly, and so stand in for random numbers."""

NAMES_MAX = 65_536
"""The most connections whose names are kept. A new one replaces the least recently repeated."""

_FAMILIAR_NAMES = {
    "Changes": "watch",
    "Lookup": "get",
    "PutPinned": "put",
    "PutWithOptions": "put",
    "Transaction": "txn",
    "Prepare": "txn",
    "Decide": "txn",
    "Finish": "txn",
}
"""The commands that applications know by another name."""


class _Second(NamedTuple):
    started_ms: int
    busy_ns: int  # the node's total at that time
    samples: list[WorkSample]


class WorkSampler:
    """Keeps samples of the last few seconds' work.

    Args:
        user_of: Returns the user that a connection has logged in as.
        busy_ns: Returns for how long the node has been busy since it started.
        containment: Keeps a bug here from failing the request.
    """

    def __init__(
        self,
        user_of: Callable[[bytes], bytes | None],
        busy_ns: Callable[[], int],
        containment: Containment,
    ) -> None:
        self._user_of = user_of
        self._busy_ns = busy_ns
        self._containment = containment
        self._address_of: Callable[[bytes], str] = lambda _: ""
        self._names: dict[bytes, tuple[bytes, int]] = {}  # the program and PID, by connection
        self._requests = self._choices = 0
        self._seconds: deque[_Second] = deque(maxlen=PERIOD_S)
        self._samples: list[WorkSample] = []  # of the current second, like `_steps`
        self._steps = 0

    def use_addresses(self, address_of: Callable[[bytes], str]) -> None:
        """Set the function that returns the IP address of a connection."""
        self._address_of = address_of

    def on_introduction(self, client: bytes, message: Introduction) -> None:
        """Remember what a connection calls itself."""
        self._names.pop(client, None)
        self._names[client] = message.program[:NAME_BYTES_MAX], message.pid
        if len(self._names) > NAMES_MAX:
            del self._names[next(iter(self._names))]

    def on_disconnected(self) -> None:
        """Forget all names, because connection IDs may be reused."""
        self._names.clear()

    def add(
        self, client: bytes, operations: Sequence[Operation], steps: int, calls: int, size: int
    ) -> None:
        """Count work that a connection has caused.

        Args:
            client: The connection.
            operations: What it has asked for. Acknowledging results needs none.
            steps: The work of executing that, without the overhead of the request.
            calls: How many operations or watch events this work has completed.
            size: The bytes of their keys and values.
        """
        steps += REQUEST_STEPS + CALL_STEPS * calls + size // STEP_BYTES
        interval = self._steps / INTERVAL_DIVISOR
        self._steps += steps
        self._requests += 1
        chance = self._requests * GOLDEN_RATIO % 1
        if steps < chance * interval or not operations:
            return
        weight = max(1, interval / steps)  # the number of such requests that the sample stands for
        try:
            figures = round(weight * steps), round(weight * calls), round(weight * size)
            self._take_sample(client, self._choose(operations), *figures)
        except Exception as error:  # noqa: BLE001
            self._containment.contain("metrics", error)

    def _take_sample(
        self, client: bytes, operation: Operation, steps: int, calls: int, size: int
    ) -> None:
        program, pid = self._names.get(client, (b"", 0))
        user = self._user_of(client)
        space, key = self._choose_key(operation)
        sample = WorkSample(
            program=program,
            pid=pid,
            address=self._address_of(client),
            user=user and user[:NAME_BYTES_MAX],
            operation=_OPERATION_NAMES.get(operation[OPCODE], "unknown"),
            space=space,
            key=key[:SAMPLED_KEY_BYTES_MAX],
            steps=steps,
            calls=calls,
            size=size,
        )
        self._samples.append(sample)

    def _choose_key(self, operation: Operation) -> tuple[bytes, bytes]:
        """Return the space and the first key of one of an operation's ranges."""
        spans = list(spans_of(operation))
        if not spans:
            return b"", b""
        span = self._choose(spans)
        start, _ = span.keys
        return span.space or b"", start

    def _choose[T](self, items: Sequence[T]) -> T:
        self._choices += 1
        chance = self._choices * GOLDEN_RATIO % 1
        return items[int(chance * len(items))]

    def begin_second(self, now_ms: int) -> None:
        """Forget the oldest second. Call this once a second, and before the first report."""
        self._samples = []
        self._steps = 0
        self._seconds.append(_Second(now_ms, self._busy_ns(), self._samples))

    def busy_percent(self, now_ms: int) -> int:
        """Return the share of the last few seconds in which the node was working."""
        busy_ms = (self._busy_ns() - self._seconds[0].busy_ns) // 1_000_000
        return min(100, 100 * busy_ms // self._duration_ms(now_ms))

    def report(self, request_id: int, now_ms: int) -> Workload:
        """Return the samples of the last few seconds."""
        samples = tuple(sample for second in self._seconds for sample in second.samples)
        return Workload(request_id, self._duration_ms(now_ms), self.busy_percent(now_ms), samples)

    def _duration_ms(self, now_ms: int) -> int:
        """Count at least the complete seconds, or a node that has just started would seem busy."""
        return max(now_ms - self._seconds[0].started_ms, (PERIOD_S - 1) * 1000)


def _name_of(command: type) -> str:
    snake_case = re.sub(r"\B([A-Z])", r"_\1", command.__name__).lower()
    return _FAMILIAR_NAMES.get(command.__name__, snake_case)


_OPERATION_NAMES = {opcode: _name_of(spec.command) for opcode, spec in COMMANDS.items()}
