"""Truncates a `Ready`, to simulate a crash partway through processing it."""

from typing import Any

from msgspec.structs import astuple

from ...raft.state.record import CommittedEntries, Ready, Write


def count_steps(ready: Ready) -> int:
    """Count the actions, such as sends and disk writes, that a `Ready` asks for.

    The simulation can crash a server before any one of these actions.
    """
    _, messages, write, received, to_send, committed, reads = astuple(ready)
    single: int = (write is not None) + (committed is not None)
    return len(messages) + len(received) + len(to_send) + len(reads) + single


def first_steps(ready: Ready, count: int) -> Ready:
    """Return a copy of `ready` with only its first `count` actions, such as sends and writes.

    This simulates a server that crashes before it performs the rest.
    """
    remaining = count
    kept: list[Any] = [ready.soft_state]
    for item in astuple(ready)[1:]:
        if item is None or isinstance(item, Write | CommittedEntries):
            kept.append(item if remaining else None)
            remaining -= item is not None and remaining > 0
        else:
            kept.append(item[:remaining])
            remaining = max(0, remaining - len(item))
    return Ready(*kept)
