"""A crash in the middle of a server's duties: those before it are done, the others are not."""

from typing import Any

from ...raft.state.record import CommittedEntries, Ready, Write


def count_of(duties: Ready) -> int:
    """The number of single duties; a crash can come before each of them."""
    _, messages, write, received, wanted, committed, reads = duties
    single = (write is not None) + (committed is not None)
    return len(messages) + len(received) + len(wanted) + len(reads) + single


def first_of(duties: Ready, count: int) -> Ready:
    """Only the first duties, in their order."""
    left = count
    kept: list[Any] = [duties.soft_state]
    for duty in duties[1:]:
        if duty is None or isinstance(duty, Write | CommittedEntries):
            kept.append(duty if left else None)
            left -= duty is not None and left > 0
        else:
            kept.append(duty[:left])
            left = max(0, left - len(duty))
    return Ready(*kept)
