"""Crashes storage operations at every line, and checks the data that is left.

    python -m tests.storage.crashes.crash CASE [STRIDE]

A case prepares a directory and runs an action in a forked process, which exits abruptly at the n-th
line it executes in storage/. This repeats for n = 1, 2, ... (in steps of STRIDE) until the action
completes. Only the first two executions of each line count. The page cache survives, as after
SIGKILL; test_power_cut.py covers power failures.
"""

import os
import sys
from collections import Counter
from collections.abc import Callable
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FrameType
from typing import NamedTuple

from kvorum import storage
from kvorum.messages.peer import HardState
from kvorum.storage.boot import RecoveredState, load_region
from kvorum.storage.damage import mark_damaged
from kvorum.storage.directory import NodeDirectory, lock_node, open_node, random_incarnation
from kvorum.storage.errors import STATE, Damaged
from kvorum.storage.lmdb_env import COPY
from kvorum.storage.log import LogStore
from kvorum.storage.repair import DAMAGED_STATE, replacement_state, switch_state
from kvorum.storage.snapshot import SnapshotReader, SnapshotWriter
from kvorum.storage.state import StateStore
from tests.storage.conftest import fast_tmp_root
from tests.storage.fakes import IDENTITY, MEMBERS, commands, fill, pairs, position

STORAGE_PATH = str(Path(storage.__file__).parent)
MVCC_PATH = str(Path(STORAGE_PATH) / "mvcc")  # it never commits, so its lines are all alike
DIED = 9
LINES_MAX = 5_000
REPEATS_MAX = 2
RESERVE_BYTES = 262_144  # preallocating the default would take most of the run time

Tracer = Callable[[FrameType, str, object], "Tracer | None"]

OLD = {b"%02d" % number: b"old" for number in range(20)}
NEW = {b"%02d" % number: b"new" for number in range(10, 40)}


class Node(NamedTuple):
    opened: NodeDirectory
    log: LogStore
    state: StateStore

    def close(self) -> None:
        self.state.close()
        self.opened.close()


class Case(NamedTuple):
    prepare: Callable[[Path], object]
    action: Callable[[Path], object]
    check: Callable[[Path], object]


def main() -> None:
    """Run one case, and print how many crashes it checked."""
    case = CASES[sys.argv[1]]
    stride = int(sys.argv[2]) if len(sys.argv) > 2 else 1
    for line in count(1, stride):
        assert line < LINES_MAX, "the action never completes"
        with TemporaryDirectory(dir=fast_tmp_root()) as name:
            directory = Path(name)
            case.prepare(directory)
            died = dies_at(line, lambda: case.action(directory))  # noqa: B023 called at once
            case.check(directory)
        if not died:
            print(f"{sys.argv[1]}: died {(line - 1) // stride} times")
            return


def dies_at(line: int, action: Callable[[], object]) -> bool:
    """Run the action in a child process, and return whether it reached the crash line."""
    child = os.fork()
    if child == 0:
        try:
            sys.settrace(tracer(line))
            action()
        except BaseException:  # noqa: BLE001 the child must not return into the parent's code
            sys.settrace(None)
            sys.excepthook(*sys.exc_info())
            os._exit(1)
        os._exit(0)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in {0, DIED}, code
    return code == DIED


def tracer(line: int) -> Tracer:
    """Build a trace function that exits the process at the n-th line in storage/."""
    runs: Counter[tuple[object, int]] = Counter()
    lines_left = line

    def trace(frame: FrameType, event: str, _: object) -> Tracer | None:
        nonlocal lines_left
        file = frame.f_code.co_filename
        if not file.startswith(STORAGE_PATH) or file.startswith(MVCC_PATH):
            return None
        if event == "line":
            location = (frame.f_code, frame.f_lineno)
            runs[location] += 1
            lines_left -= runs[location] <= REPEATS_MAX
            if lines_left == 0:
                os._exit(DIED)
        return trace

    return trace


def open_stores(directory: Path) -> Node:
    opened = open_node(directory / "node", IDENTITY)
    return Node(opened, LogStore(opened.log), StateStore(opened.state, RESERVE_BYTES))


def create(directory: Path) -> None:
    open_node(directory / "node", IDENTITY).close()


def check_usable(directory: Path) -> None:
    """Check that the directory works, however far the first start got."""
    node = open_stores(directory)
    node.log.write(0, HardState(1, 1, 0), position(0, 0), 1, commands(1, b"a"))
    node.close()
    node = open_stores(directory)
    assert load_region(node.log, node.state, 0).entries == tuple(commands(1, b"a"))
    node.close()


def write_old(directory: Path) -> None:
    """Prepare a log of 30 entries, a state flushed at 20, and a snapshot source at 50."""
    node = open_stores(directory)
    node.log.write(0, HardState(1, 1, 20), position(0, 0), 1, commands(1, *[b"x"] * 30))
    fill(node.state, 20, OLD, b"20")
    node.close()
    source = open_node(directory / "source", IDENTITY)
    fill(StateStore(source.state, RESERVE_BYTES), 50, NEW, b"50")
    source.close()


def flush_new(directory: Path) -> None:
    """Flush the state at 25, then compact the log up to 20."""
    node = open_stores(directory)
    fill(node.state, 25, {b"00": None, **NEW}, b"25")
    node.log.write(0, HardState(1, 1, 25), position(20), 31, ())


def check_flush(directory: Path) -> None:
    """Check that the state and the log are each entirely old or new, and consistent."""
    recovered, values = contents(directory)
    flushed = {**OLD, **NEW}
    del flushed[b"00"]
    assert (recovered.last_applied, values) in [(20, OLD), (25, flushed)]
    assert recovered.base in [position(0, 0), position(20)]
    assert recovered.base.last_included_index + len(recovered.entries) == 30
    node = open_stores(directory)
    assert dict(pairs(node.state, revision=20)) == OLD, "history is written with the keys"
    node.close()


def write_conflict(directory: Path) -> None:
    """Write a new term and vote, compact, and overwrite entries 25 to 30."""
    node = open_stores(directory)
    node.log.write(0, HardState(2, 3, 22), position(20), 25, commands(2, b"y", b"z"))


def check_write(directory: Path) -> None:
    """Check that the write was atomic."""
    recovered, _ = contents(directory)
    before = tuple(commands(1, *[b"x"] * 30))
    after = (*before[20:24], *commands(2, b"y", b"z"))
    assert recovered in [
        RecoveredState(HardState(1, 1, 20), position(0, 0), before, 20),
        RecoveredState(HardState(2, 3, 22), position(20), after, 20),
    ]


def install_snapshot(directory: Path) -> None:
    """Install the source's state, as a lagging follower would."""
    node = open_stores(directory)
    receive_snapshot(directory, node.state)
    node.state.adopt()
    node.log.reset(0, HardState(3, 2, 50), position(50))


def receive_snapshot(directory: Path, state: StateStore) -> None:
    source = open_node(directory / "source", IDENTITY)
    reader = SnapshotReader(StateStore(source.state, RESERVE_BYTES), block_bytes=2_000)
    writer = SnapshotWriter(state, reader.snapshot)
    offset, done = 0, False
    while not done:
        data, done = reader.chunk(offset)
        writer.stage(offset, data, done)
        offset += len(data)
    writer.install()


def write_damaged(directory: Path) -> None:
    write_old(directory)
    mark_damaged(directory / "node", Damaged(STATE, "a test says so"))


def repair_state(directory: Path) -> None:
    """Replace a node's damaged state with a snapshot from a healthy store."""
    member = lock_node(directory / "node", IDENTITY, random_incarnation)
    with replacement_state(member, 0) as state:
        receive_snapshot(directory, state)
    switch_state(member)


def check_repair(directory: Path) -> None:
    """Check that the repair is complete or can be repeated, and that it lost nothing."""
    try:
        open_stores(directory).close()
    except Damaged:
        assert not dies_at(LINES_MAX, lambda: repair_state(directory))
    recovered, values = contents(directory)
    assert (recovered.hard_state, values) == (HardState(1, 1, 50), NEW)
    assert b"old" in (directory / "node" / DAMAGED_STATE / "data.mdb").read_bytes()


def check_install(directory: Path) -> None:
    """Check for either the old state and log, or the new state with a reset log."""
    recovered, values = contents(directory)
    if recovered.last_applied == 20:
        assert (values, len(recovered.entries)) == (OLD, 30)
    else:
        assert (recovered.last_applied, recovered.base, recovered.entries) == (50, position(50), ())
        assert recovered.hard_state in [HardState(1, 1, 50), HardState(3, 2, 50)]
        assert values == NEW
    install_snapshot_again(directory)


def install_snapshot_again(directory: Path) -> None:
    """Check that leftovers from the crash do not block another install."""
    node = open_stores(directory)
    node.close()
    if contents(directory)[0].last_applied != 50:
        assert not dies_at(LINES_MAX, lambda: install_snapshot(directory))
        recovered, values = contents(directory)
        assert (recovered.last_applied, values) == (50, NEW)


def defragment(directory: Path) -> None:
    """Replace both files with compact copies."""
    node = open_stores(directory)
    for store in node.state, node.log:
        store.disk.write_copy()
        store.switch_to_copy()
        store.disk.remove_copy()


def check_defragment(directory: Path) -> None:
    """Check that nothing has changed, and that no copy is left behind."""
    entries = tuple(commands(1, *[b"x"] * 30))
    recovered, values = contents(directory)
    assert recovered == RecoveredState(HardState(1, 1, 20), position(0, 0), entries, 20)
    assert values == OLD
    assert not list(directory.rglob(COPY))


def contents(directory: Path) -> tuple[RecoveredState, dict[bytes, bytes]]:
    """Return the recovered state, and its keys and values."""
    node = open_stores(directory)
    recovered = load_region(node.log, node.state, 0)
    values = dict(pairs(node.state))
    assert node.state.load()[1] == b"%d" % recovered.last_applied
    assert recovered.base.membership == MEMBERS
    node.close()
    return recovered, values


CASES = {
    "create": Case(lambda _: None, create, check_usable),
    "write": Case(write_old, write_conflict, check_write),
    "flush": Case(write_old, flush_new, check_flush),
    "install": Case(write_old, install_snapshot, check_install),
    "repair": Case(write_damaged, repair_state, check_repair),
    "defragment": Case(write_old, defragment, check_defragment),
}

if __name__ == "__main__":
    main()
