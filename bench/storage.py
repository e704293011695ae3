"""Benchmarks log writes, flushes, verification and snapshots on the local disk.

    python -m kvorum.bench.storage [--quick] [--directory D]

Log writes are durable, and the log is compacted as on a node. The flush benchmark fills a store and
then overwrites a random tenth of its keys. A snapshot of that store, including its history, is then
read, staged in a second store and installed. Disk speed varies, so compare the results with the
plain fdatasync in the first line of the output.
"""

import argparse
import os
from collections.abc import Callable
from pathlib import Path
from random import Random
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from time import perf_counter

from ..messages.peer import COMMAND, Entry, HardState, Membership, Snapshot
from ..storage.directory import NodeDirectory, open_node
from ..storage.identity import Identity
from ..storage.log import LogStore
from ..storage.snapshot import SnapshotReader, SnapshotWriter
from ..storage.state import StateStore
from ..storage.verification import STEP_BYTES

MEMBERS = Membership((1, 2, 3))
BATCHES = (1, 64, 1000)
VALUE_BYTES = 256
LOG_ENTRIES_KEPT = 10_000


def main() -> None:
    """Run the benchmark and print one table."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.storage", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="run a short smoke test")
    parser.add_argument("--directory", help="where to write; the default may be a tmpfs")
    arguments = parser.parse_args()
    writes, keys = (5, 1_000) if arguments.quick else (500, 1_000_000)

    with TemporaryDirectory(dir=arguments.directory) as directory:
        _print_times("fdatasync of 4 KiB", _syncs(Path(directory) / "file", writes))
        for batch in BATCHES:
            elapsed = _log_writes(Path(directory) / f"log-{batch}", batch, writes)
            _print_times(f"log write of {batch:,}", elapsed)
        _state(Path(directory) / "state", keys)
        _open(Path(directory) / "state")
        _snapshot(Path(directory))


def _syncs(file: Path, writes: int) -> list[float]:
    """Return the seconds taken by each of `writes` 4 KiB appends with fdatasync, as a baseline."""
    elapsed = []
    with file.open("wb", buffering=0) as stream:
        for _ in range(writes):
            started = perf_counter()
            stream.write(bytes(4096))
            os.fdatasync(stream.fileno())
            elapsed.append(perf_counter() - started)
    return elapsed


def _log_writes(directory: Path, batch: int, writes: int) -> list[float]:
    node = open_node(directory, Identity("bench", 1))
    log = LogStore(node.log)
    random = Random(1)
    entries = [Entry(1, COMMAND, random.randbytes(VALUE_BYTES)) for _ in range(batch)]
    elapsed = []
    for first in range(1, 1 + batch * writes, batch):
        truncate_to = first - 1 - LOG_ENTRIES_KEPT
        base = Snapshot(truncate_to, 1, MEMBERS) if truncate_to > 0 else None
        started = perf_counter()
        log.write(0, HardState(1, 1, first - 1), base, first, entries)
        elapsed.append(perf_counter() - started)
    node.close()
    return elapsed


def _state(directory: Path, keys: int) -> None:
    """Time filling an on-disk key-value store, then overwriting a random tenth of its keys."""
    node = open_node(directory, Identity("bench", 1))
    state = StateStore(node.state)
    random = Random(2)
    released = 0.0
    for round_, count in enumerate((keys, keys // 10), 1):
        for number in range(count) if round_ == 1 else random.sample(range(keys), count):
            state.keyspaces[0].put(round_, b"key/%09d" % number, random.randbytes(VALUE_BYTES))
        state.freeze(b"meta", Snapshot(round_, 1, MEMBERS), {0: 0})
        elapsed = _seconds(state.flush)
        released = _seconds(state.release)
        _print(f"flush of {count:,} keys", f"{elapsed:.2f} s")
    _print("release of the memtable", f"{released * 1e3:.1f} ms")
    state.close()
    node.close()


def _open(directory: Path) -> None:
    started = perf_counter()
    node = open_node(directory, Identity("bench", 1))
    state = StateStore(node.state)
    LogStore(node.log).load(0)
    _print("open", f"{(perf_counter() - started) * 1e3:.1f} ms")
    verifier, started = state.new_verifier(), perf_counter()
    while not verifier.is_done:
        state.verify(verifier, STEP_BYTES)
    _print("verify", f"{verifier.checked_bytes / 1e6 / (perf_counter() - started):,.0f} MB/s")
    state.close()
    node.close()


def _snapshot(directory: Path) -> None:
    """Time reading a snapshot from one on-disk store and installing it in another."""
    source = open_node(directory / "state", Identity("bench", 1))
    target = open_node(directory / "target", Identity("bench", 2))
    sending, receiving = StateStore(source.state), StateStore(target.state)
    reader = SnapshotReader(sending)
    writer = SnapshotWriter(receiving, reader.snapshot)
    reading = staging = 0.0
    offset, done = 0, False
    while not done:
        started = perf_counter()
        data, done = reader.chunk(offset)
        read = perf_counter()
        writer.stage(offset, data, done)
        reading += read - started
        staging += perf_counter() - read
        offset += len(data)
    raw = sending.data_bytes / 1e6
    _print(f"read a snapshot of {raw:,.0f} MB", f"{raw / reading:,.0f} MB/s")
    _print("stage it", f"{raw / staging:,.0f} MB/s")
    _print("install it", f"{_seconds(writer.install) * 1e3:.1f} ms")
    reader.close()
    _close(sending, source)
    _close(receiving, target)


def _close(state: StateStore, node: NodeDirectory) -> None:
    state.close()
    node.close()


def _seconds(action: Callable[[], object]) -> float:
    started = perf_counter()
    action()
    return perf_counter() - started


def _print_times(label: str, elapsed: list[float]) -> None:
    p50, p99 = median(elapsed) * 1e6, quantiles(elapsed, n=100)[-1] * 1e6
    _print(label, f"p50 {p50:,.0f} µs, p99 {p99:,.0f} µs")


def _print(label: str, result: str) -> None:
    print(f"{label:>34}  {result}", flush=True)


if __name__ == "__main__":
    main()
