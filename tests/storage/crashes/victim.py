"""Writes, applies and flushes like a node until it is killed.

    python -m tests.storage.crashes.victim DIRECTORY SEED

Each printed line is an acknowledgement: `log N` once the N-th write is durable, and `state I` once
the state at index I is. The work depends only on the seed, so a test can replay it.
"""

import sys
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from random import Random
from threading import Thread
from typing import NamedTuple

from kvorum.messages.peer import Snapshot
from kvorum.storage.directory import open_node
from kvorum.storage.log import LoadedLog, LogStore, LogWrite
from kvorum.storage.state import StateStore
from tests.storage.fakes import IDENTITY, MEMBERS, MemoryLog, next_write, put

STEPS_PER_FLUSH = 5
"""A flush starts at every fifth write, and is joined four writes later."""


class Step(NamedTuple):
    """One step of the workload: a log write, after which a flush may end or start."""

    write: LogWrite
    after: LoadedLog  # the log after the write
    is_flush_over: bool
    frozen: Snapshot | None  # the log position at which a new flush starts, if one does


def steps(seed: int) -> Iterator[Step]:
    """Yield the endless sequence of steps for a seed."""
    random = Random(seed)
    model = MemoryLog()
    saved = 0
    flushing: Snapshot | None = None
    for number in count(1):
        write = next_write(model, random, compact_max=saved)
        model.write_all([write])
        after = model.load(0)
        ends_flush = flushing is not None and number % STEPS_PER_FLUSH == STEPS_PER_FLUSH - 1
        if flushing is not None and ends_flush:
            saved, flushing = flushing.last_included_index, None
        starts_flush = number % STEPS_PER_FLUSH == 0 and after.hard_state.commit_index > saved
        frozen = committed(after) if starts_flush else None
        flushing = frozen or flushing
        yield Step(write, after, ends_flush, frozen)


def committed(log: LoadedLog) -> Snapshot:
    """Return the log position of the commit index."""
    index = log.hard_state.commit_index
    offset = index - log.base.last_included_index
    term = log.entries[offset - 1].term if offset else log.base.last_included_term
    return Snapshot(index, term, MEMBERS)


def effect(index: int) -> tuple[bytes, bytes | None]:
    """Return the key that the entry at this index writes, and its value (None to delete)."""
    return b"%d" % (index % 97), None if index % 11 == 0 else b"%d " % index * 20


def main() -> None:
    """Run until killed."""
    opened = open_node(Path(sys.argv[1]), IDENTITY)
    log, state = LogStore(opened.log), StateStore(opened.state)
    applied = 0
    flush = Thread()
    for number, step in enumerate(steps(int(sys.argv[2])), 1):
        log.write_all([step.write])
        print("log", number, flush=True)
        while applied < step.write.hard_state.commit_index:
            applied += 1
            put(state, applied, dict([effect(applied)]))
        if step.is_flush_over:
            flush.join()
            state.release()
            print("state", state.applied_index, flush=True)
        if step.frozen:
            state.freeze(b"%d" % applied, step.frozen, {0: 0})
            flush = Thread(target=state.flush)
            flush.start()


if __name__ == "__main__":
    main()
