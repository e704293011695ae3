"""Corrupts a running cluster's files at random, and checks that it recovers without data loss.

    python -m tests.cluster.faults.test_random_damage [--cases 1000] [--seed 1] [--keys 5000]

Each case flips a bit, zeroes a page or truncates the log or the state of one of three nodes. The
node is stopped or killed first, except in some cases that damage the state while it is in use. A
client then reads from that node only, until the node has verified its whole state and is a voter
again. Crashed nodes are restarted, as a supervisor would. Harmless damage stays in the files.

The script prints how the cases ended, and how many served an incorrect response and for how long.
It exits with 1 if a node did not recover, or if an acknowledged write is missing afterwards.
"""

import argparse
import os
import sys
import time
from collections import Counter
from pathlib import Path
from random import Random
from struct import Struct
from tempfile import TemporaryDirectory
from typing import NamedTuple

from kvorum.client import Clerk, KvorumError, op
from kvorum.client.admin.status import poll_once
from kvorum.cluster.testing import Cluster
from kvorum.config import TESTING
from kvorum.messages.client import Status
from kvorum.storage.errors import LOG, STATE

CONFIG = """
storage: {flush_ms: 300, verify_interval_ms: 500, history_ms: 5000, disk_reserve_bytes: 1048576}
replication: {log_trailing_entries: 50}
web: {access: none}
"""

KINDS = ("bit", "header bit", "zeroed page", "truncation")
"""The kinds of file corruption to inject.

"header bit" flips a bit in an LMDB page header, which a flip at a random offset would rarely hit.
"""

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
HEADER_BYTES = 48  # LMDB's page header and the first few offsets of rows
RECOVERY_S_MAX, STATUS_TIMEOUT_S = 30.0, 2.0
READ_TIMEOUT_S, POLL_S = 0.3, 0.01

_LAST_PAGE = Struct("=136xQ")  # in an LMDB meta page


class Outcome(NamedTuple):
    """The result of damaging one file once."""

    result: str
    incorrect_s: float | None  # how long it kept serving after its first incorrect response
    recovery_s: float


def damage_file(file: Path, kind: str, random: Random) -> str:
    """Corrupt a random used page of an LMDB file, and return a description of the damage.

    `kind` selects whether to flip a bit, zero the page or truncate the file there.
    """
    with file.open("r+b", buffering=0) as stream:
        last_page = max(_LAST_PAGE.unpack_from(stream.read(PAGE_BYTES))[0] for _ in range(2))
        start = PAGE_BYTES * random.randrange(min(last_page + 1, file.stat().st_size // PAGE_BYTES))
        if kind == "truncation":
            stream.truncate(size := start + random.choice((0, random.randrange(PAGE_BYTES))))
            return f"truncated to {size} bytes"
        if kind == "zeroed page":
            os.pwrite(stream.fileno(), bytes(PAGE_BYTES), start)
            return f"zeroed the page at {start}"
        offset = start + random.randrange(HEADER_BYTES if kind == "header bit" else PAGE_BYTES)
        bit, (byte,) = random.randrange(8), os.pread(stream.fileno(), 1, offset)
        os.pwrite(stream.fileno(), bytes([byte ^ 1 << bit]), offset)
        return f"flipped bit {bit} at {offset}"


class Experiment:
    """Corrupts a cluster's files, and checks its data against a record of acknowledged writes."""

    def __init__(self, cluster: Cluster, clerk: Clerk, keys: int, random: Random) -> None:
        self._cluster = cluster
        self._clerk = clerk
        self._random = random
        self._keys = [b"key/%07d" % number for number in range(keys)]
        self._values: dict[bytes, bytes] = {}
        self._endpoints = dict(zip(cluster.names, cluster.endpoints, strict=True))
        for start in range(0, keys, 50):
            self._write(self._keys[start : start + 50])

    def run_case(self, part: str, kind: str) -> Outcome:
        """Corrupt a random node's file, and wait until the node recovers or verifies its data.

        `part` selects the file (the Raft log or the key-value state), and `kind` the type of
        damage, such as "truncation".
        """
        cluster, random = self._cluster, self._random
        name = random.choice(cluster.names)
        for _ in range(3):
            self._write(random.sample(self._keys, 5))
        while len({status.applied_index for status in self._statuses()}) > 1:
            time.sleep(POLL_S)  # a lagging node's stale response would count as incorrect
        stop = random.choice((cluster.kill, cluster.stop_node, *[None] * (part == STATE)))
        if stop:
            stop(name)
        detail = damage_file(cluster.directory / name / part / "data.mdb", kind, random)
        logged, started = len(cluster.log(name)), time.monotonic()
        incorrect_times, last_served, result = [], started, "NOT RECOVERED"
        passes = 1 if stop else 2  # a pass that is under way may be past the damage
        while time.monotonic() < started + RECOVERY_S_MAX:
            cluster.start(name)
            events = cluster.log(name)[logged:]
            _, has_started, since_start = events.rpartition(" starting ")
            is_verified = since_start.count("state verified") >= (1 if has_started else passes)
            # A client fails over to other nodes, so each round needs a new one.
            with Clerk([self._endpoints[name]], timeout=READ_TIMEOUT_S) as reader:
                is_correct = self._read_all(reader)
            if " starting " in cluster.log(name)[logged + len(events) :]:
                is_correct = None  # the node restarted between the reads, so it may be behind
            if is_correct is None:
                time.sleep(POLL_S)
            if is_correct is False:
                print(f"{name} served an incorrect response after its {part} was damaged: {detail}")
                incorrect_times.append(time.monotonic())
            if is_correct is not None and " repaired " not in cluster.log(name)[logged:]:
                last_served = time.monotonic()
            if is_correct and is_verified and self._is_whole():
                result = _summary(cluster.log(name)[logged:])
                break
        else:
            print(f"{name} did not recover after its {part} was damaged: {detail}")
            print(*(cluster.log(each)[-10_000:] for each in cluster.names), sep="\n")
        incorrect_s = max(0.0, last_served - incorrect_times[0]) if incorrect_times else None
        return Outcome(result, incorrect_s, time.monotonic() - started)

    def has_all_writes(self) -> bool:
        """Return whether a linearizable scan returns exactly the acknowledged writes."""
        return {item.key: item.value for item in self._clerk.scan()} == self._values

    def _write(self, keys: list[bytes]) -> None:
        sizes = self._random.choices((0, 20, 200, 5_000), (1, 10, 10, 1), k=len(keys))
        values = dict(zip(keys, map(self._random.randbytes, sizes), strict=True))
        self._clerk.txn(then=[op.put(k, v) if v else op.delete(k) for k, v in values.items()])
        self._values = {key: value for key, value in (self._values | values).items() if value}

    def _read_all(self, reader: Clerk) -> bool | None:
        """Read all keys from one node, and return whether they match the acknowledged writes.

        Returns None if the check is not possible, because a request failed or the node is lagging.
        """
        keys, expected = self._random.sample(self._keys, 50), self._values
        try:
            if reader.call(op.page(limit=1, consistency="stale")).revision < self._clerk.revision:
                return None
            gets = [reader.submit(op.get(key, consistency="stale")) for key in keys]
            return (
                [get.result() or None for get in gets] == list(map(expected.get, keys))
                and reader.count(consistency="stale") == len(expected)
                and {item.key: item.value for item in reader.scan(consistency="stale")} == expected
            )
        except KvorumError:
            return None

    def _is_whole(self) -> bool:
        active = [status for status in self._statuses() if status.leader and not status.reason]
        return len(active) == len(self._endpoints)

    def _statuses(self) -> list[Status]:
        return [report.status for report in poll_once(self._endpoints, STATUS_TIMEOUT_S).values()]


def _summary(events: str) -> str:
    crash = " after a crash" if " crashed " in events else ""
    if f"repaired part={LOG}" in events or " stale data " in events:
        return f"rejoined{crash}"
    return f"state replaced{crash}" if f"repaired part={STATE}" in events else f"harmless{crash}"


def main() -> int:
    """Run the cases, print the report, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.cluster.faults.test_random_damage", description=__doc__
    )
    parser.add_argument("--cases", type=int, default=1_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keys", type=int, default=5_000)
    parser.add_argument("--seconds", type=float, default=float("inf"), help="stop after this long")
    arguments = parser.parse_args()
    random, deadline = Random(arguments.seed), time.monotonic() + arguments.seconds
    outcomes: list[tuple[str, str, Outcome]] = []
    os.environ[TESTING] = "1"
    with TemporaryDirectory() as directory:
        (config := Path(directory) / "config.yaml").write_text(CONFIG)
        with Cluster(3, config=config) as cluster, cluster.clerk(RECOVERY_S_MAX) as clerk:
            experiment = Experiment(cluster, clerk, arguments.keys, random)
            has_recovered = True
            while has_recovered and len(outcomes) < arguments.cases and time.monotonic() < deadline:
                part = random.choice((LOG, STATE, STATE))
                (kind,) = random.choices(KINDS, (3, 4, 2, 1))
                outcomes.append((part, kind, outcome := experiment.run_case(part, kind)))
                has_recovered = outcome.result != "NOT RECOVERED"
                print(len(outcomes), part, kind, outcome, file=sys.stderr, flush=True)
            is_complete = has_recovered and experiment.has_all_writes()
    _report(outcomes)
    print("no acknowledged write was lost" if is_complete else "FAILED")
    return 0 if is_complete else 1


def _report(outcomes: list[tuple[str, str, Outcome]]) -> None:
    counts = Counter((part, kind, outcome.result) for part, kind, outcome in outcomes)
    for (part, kind, result), count in sorted(counts.items()):
        print(f"{count:>5}  {part:<5}  {kind:<11}  {result}")
    incorrect_s = [
        outcome.incorrect_s for *_, outcome in outcomes if outcome.incorrect_s is not None
    ]
    slowest_s = max(outcome.recovery_s for *_, outcome in outcomes)
    print(f"{len(outcomes)} cases; the slowest took {slowest_s:.1f} s")
    longest_s = max(incorrect_s, default=0)
    print(f"{len(incorrect_s)} served an incorrect response, for at most {longest_s:.2f} s")


if __name__ == "__main__":
    sys.exit(main())
