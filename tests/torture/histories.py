"""Hand-written histories."""

from itertools import count
from typing import Any

from kvorum.torture.history import End, History, Operation, Settings, Version, Write

SETTINGS = Settings(seed=1, seconds=60, nodes=3, workloads=("keys",), faults=())
_IDS = count(1)


def call(kind: str, start: float, *writes: Write, **fields: Any) -> Operation:  # noqa: ANN401
    """Describe a call, which by default succeeds after half a second."""
    defaults: dict[str, Any] = {"client": "keys-0", "end": start + 0.5, "outcome": "ok"}
    return Operation(id=next(_IDS), kind=kind, start=start, writes=writes, **defaults | fields)


def audit(start: float, *events: Version) -> Operation:
    return call("watch", start, watch=1, prefix="", events=events)


def history(operations) -> History:
    operations = list(operations)
    return History(SETTINGS, operations, [], [], End(max(each.end for each in operations)))


def puts_and_gets(rounds: int) -> History:
    """Return a correct history with a put, a get and a watch event in each round."""
    operations = []
    for n in range(1, rounds + 1):
        version = Version("k", f"v{n}", n, n, 1)
        operations += [
            call("put", 2 * n, Write("put", "k", f"v{n}"), revision=n),
            call("get", 2 * n + 1, keys=("k",), reads=(version,), revision=n),
            audit(2 * n + 1, version),
        ]
    return history(operations)
