"""Flips one bit at a time in a small log or state, and reports what should not have happened.

    python -m tests.storage.flips {log,state} DIRECTORY [STEP]

Every result must be right, and every error must count as damage. So must a crash inside LMDB, after
which a new process continues. With a STEP above 1, only a sample of the bits is used.
"""

import faulthandler
import os
import resource
import signal
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

from kvorum.messages.history import LATEST, position_of
from kvorum.messages.peer import HardState
from kvorum.storage import lmdb_file
from kvorum.storage.damage import check_usable, damage_behind
from kvorum.storage.errors import STATE
from kvorum.storage.lmdb_env import open_environment, open_log
from kvorum.storage.log import LogStore
from kvorum.storage.page_cache import PageCache
from kvorum.storage.state import StateStore
from kvorum.storage.state_writer import DAMAGE_ERRORS
from tests.storage.chunks import read
from tests.storage.fakes import IDENTITY, commands, fill, position, scan
from tests.storage.pages import ENGINE, PAGE_BYTES

HARMLESS, DAMAGE, CRASH = "harmless", "damage", "crash inside LMDB"

HANG_S = 60
HEADER_BYTES = 160  # of a meta page
FILLER = b"\xee"  # the middle of a long value is left alone

VALUES = {b"key%02d" % size: FILLER * size for size in (0, 1, 2, 3, 4, 15, 200)}
VALUES |= {b"wide%d" % number: FILLER * (PAGE_BYTES // 4) for number in range(3)}
VALUES |= {b"large": FILLER * 2 * PAGE_BYTES, b"long" + FILLER * 600: b"v"}

Flip = Callable[[], None]


class StateUser:
    """Reads and writes a state in every way, first while it is open and then after a restart."""

    def __init__(self, path: Path) -> None:
        self._path = path
        with self._opened() as state:
            fill(state, 1, {**VALUES, b"gone": b"soon"})
            state.keyspaces[0].append(2, b"key01", b"tail")
            fill(state, 2, {b"gone": None, b"key02": b"new"})
            state.disk.write_copy()  # so that few flips are wasted on free pages
            state.switch_to_copy()
            state.disk.remove_copy()
            fill(state, 3, {})  # a damaged meta page may undo one flush, which the log then repeats
            self._expected = [each() for each in self._reads(state)]

    def use(self, flip: Flip) -> None:
        with suppress(*DAMAGE_ERRORS), self._opened() as state:
            flip()
            state.adopt()
            self._check_reads(state)
        check_usable(self._path)
        with self._opened() as state:
            state.read_through(PageCache())
            self._check_reads(state)
            with suppress(*DAMAGE_ERRORS):
                read(state)
            fill(state, 4, {b"key03": b"again", b"key04": None, b"large": None}, compacted=4)
            assert state.keyspaces[0].get(b"key03") == b"again"
            state.verify(state.new_verifier(), sys.maxsize)

    @contextmanager
    def _opened(self) -> Iterator[StateStore]:
        with (
            closing(open_environment(self._path, IDENTITY, map_bytes=1 << 30)) as environment,
            closing(StateStore(environment, 0, [0])) as state,
        ):
            yield state

    def _reads(self, state: StateStore) -> list[Callable[[], object]]:
        keyspace = state.keyspaces[0]
        earlier = position_of(2, 0)
        return [
            *(partial(keyspace.record, key) for key in (*VALUES, b"gone", b"never")),
            partial(keyspace.record, b"gone", earlier),
            partial(scan, keyspace),
            partial(scan, keyspace, before=earlier, reverse=True),
            partial(keyspace.count, b"key02", b"wide", LATEST),
            partial(keyspace.events, b"", b"", earlier, LATEST, previous=True),
            lambda: (keyspace.live_keys, keyspace.live_bytes, state.load()[1]),
        ]

    def _check_reads(self, state: StateStore) -> None:
        for each, expected in zip(self._reads(state), self._expected, strict=True):
            with suppress(*DAMAGE_ERRORS):
                assert each() == expected, f"a wrong result from {each}"


class LogUser:
    """Loads a log after a restart, and writes to one that was damaged while it was open."""

    def __init__(self, path: Path) -> None:
        self._path = path
        payloads = [b"", b"entry", *[FILLER * (PAGE_BYTES // 4)] * 4, FILLER * PAGE_BYTES]
        with closing(open_log(path, IDENTITY)) as environment:
            log = LogStore(environment)
            log.write(7, HardState(1, 2, 0), None, 1, commands(1, b"other"))
            log.write(0, HardState(1, 2, 0), None, 1, commands(1, *payloads))
            log.write(0, HardState(1, 2, 3), position(1), 8, commands(1, b"last"))
            self._expected = log.load_all()

    def use(self, flip: Flip) -> None:
        flip()
        with suppress(*DAMAGE_ERRORS), closing(open_log(self._path, IDENTITY)) as environment:
            assert LogStore(environment).load_all() == self._expected, "a wrong log"
        flip()  # which undoes it
        with closing(open_log(self._path, IDENTITY)) as environment:
            log = LogStore(environment)
            flip()
            log.write(0, HardState(2, 2, 3), position(3), 8, commands(2, b"replaced"))
            log.write(7, HardState(1, 2, 0), None, 2, commands(1, b"next"))
            log.delete_compacted()


def offsets_in(image: bytes) -> Iterator[int]:
    """Yield the offsets of the pages' headers, and of whatever is neither unused nor filler."""
    for offset in range(len(image)):
        nearby = image[max(0, offset - 4) : offset + 2]
        is_header = offset % PAGE_BYTES < (HEADER_BYTES if offset < 2 * PAGE_BYTES else 24)
        if is_header or (nearby.strip(b"\0") and image[offset : offset + 1] != FILLER):
            yield offset


def flip_bit(file: Path, offset: int, bit: int) -> None:
    with file.open("r+b", buffering=0) as stream:
        (byte,) = os.pread(stream.fileno(), 1, offset)
        os.pwrite(stream.fileno(), bytes([byte ^ 1 << bit]), offset)


def outcome_of(use: Callable[[], None]) -> str:
    signal.alarm(HANG_S)
    try:
        use()
    except DAMAGE_ERRORS:
        return DAMAGE
    except Exception:  # noqa: BLE001
        return " ".join(traceback.format_exc(-2).split())
    return HARMLESS


def outcomes_until_crash(uses: list[Callable[[], None]], report: Path) -> list[str]:
    """Call each of `uses` in a child process, and stop after the first one that kills it."""
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        faulthandler.enable(report.open("w"))
        for use in uses:
            os.write(writing, outcome_of(use).encode() + b"\n")
        os._exit(0)
    os.close(writing)
    with os.fdopen(reading) as lines:
        outcomes = lines.read().splitlines()
    _, status = os.waitpid(child, 0)
    if status:
        stacks = report.read_text()
        outcomes.append(CRASH if damage_behind(stacks) else f"wait status {status}: {stacks}")
    return outcomes


def main(part: str, directory: str, step: str = "1") -> int:
    lmdb_file.ENGINE = ENGINE
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    path = Path(directory, part)
    user = StateUser(path) if part == STATE else LogUser(path)
    file = path / "data.mdb"
    image = file.read_bytes()

    def use_with_flip(offset: int, bit: int) -> None:
        file.write_bytes(image)
        (path / "lock.mdb").unlink(missing_ok=True)
        user.use(partial(flip_bit, file, offset, bit))

    bits = [(offset, bit) for offset in offsets_in(image) for bit in range(8)][:: int(step)]
    uses: list[Callable[[], None]] = [partial(use_with_flip, *each) for each in bits]
    outcomes: list[str] = []
    while len(outcomes) < len(uses):
        outcomes += outcomes_until_crash(uses[len(outcomes) :], Path(directory, "crash.log"))
    counts = Counter[str]()
    for (offset, bit), outcome in zip(bits, outcomes, strict=True):
        if outcome in (HARMLESS, DAMAGE, CRASH):
            counts[outcome] += 1
        else:
            counts["failed"] += 1
            page, byte = divmod(offset, PAGE_BYTES)
            print(f"bit {bit} of byte {byte} in page {page}: {outcome}")
    print(dict(counts))
    return int("failed" in counts or DAMAGE not in counts)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
