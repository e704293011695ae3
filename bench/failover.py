"""Measures write downtime when the leader is killed, and checks that no write is lost.

    python -m kvorum.bench.failover [--kills 20] [--clerks 4] [--nodes 3]

Each clerk appends to its own key. After each SIGKILL of the leader, the script measures the longest
interval between acknowledged writes and restarts the node. At the end, every acknowledged append
must be stored exactly once.
"""

import argparse
import sys
import threading
import time
from itertools import pairwise
from statistics import median

from .. import Clerk, Cluster, NotApplied, OutcomeUnknown
from ..client.admin.status import poll_once
from .systems.base import until

TIMEOUT_S = 30.0
WRITES_BETWEEN = 50


class SteadyWriter:
    """A client thread that keeps appending increasing numbers to one key.

    It records which appends were acknowledged, so that lost writes can be detected afterwards.
    """

    def __init__(self, number: int, endpoints: list[str]) -> None:
        self.key = f"failover/{number}"
        self.acknowledged_at: list[float] = []
        self.acknowledged: list[int] = []
        self.unknown: list[int] = []
        self._clerk = Clerk(endpoints, timeout=TIMEOUT_S)
        self._stopping = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Wait for the current append to finish, then stop the thread and close its clerk."""
        self._stopping = True
        self._thread.join()
        self._clerk.close()

    def violations(self, value: bytes) -> list[str]:
        """Compare the key's final `value` with the appends that this writer made.

        Returns:
            An error message for each append that was lost, unexpected, duplicated or reordered.
        """
        stored = [int(word) for word in value.split()]
        missing = set(self.acknowledged) - set(stored)
        unexpected = set(stored) - set(self.acknowledged) - set(self.unknown)
        violations = [f"{self.key}: {number} is lost" for number in sorted(missing)]
        violations += [f"{self.key}: {number} was never written" for number in sorted(unexpected)]
        if stored != sorted(set(stored)):
            violations.append(f"{self.key}: duplicated or reordered")
        return violations

    def _run(self) -> None:
        number = 0
        while not self._stopping:
            number += 1
            try:
                self._clerk.append(self.key, f"{number} ")
            except OutcomeUnknown:
                self.unknown.append(number)
            except NotApplied:
                continue
            else:
                self.acknowledged.append(number)
                self.acknowledged_at.append(time.monotonic())


def main() -> int:
    """Run the benchmark. Returns 1 if a write was lost or duplicated."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.failover", description=__doc__)
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--clerks", type=int, default=4)
    parser.add_argument("--nodes", type=int, default=3)
    arguments = parser.parse_args()

    with Cluster(arguments.nodes) as cluster:
        writers = [SteadyWriter(number, cluster.endpoints) for number in range(arguments.clerks)]
        _wait_for_writes(writers)
        gaps = []
        for kill in range(1, arguments.kills + 1):
            gaps.append(_kill_leader(cluster, writers))
            print(f"kill {kill:>3}: no writes for {gaps[-1] * 1000:,.0f} ms", flush=True)
        for writer in writers:
            writer.stop()
        with cluster.clerk(TIMEOUT_S) as clerk:
            violations = [
                violation
                for writer in writers
                for violation in writer.violations(clerk.get(writer.key))
            ]
    acknowledged = sum(len(writer.acknowledged) for writer in writers)
    unknown = sum(len(writer.unknown) for writer in writers)
    print(f"{acknowledged:,} writes acknowledged, {unknown} unknown; {len(violations)} violations")
    print(f"gap: median {median(gaps) * 1000:,.0f} ms, longest {max(gaps) * 1000:,.0f} ms")
    print("\n".join(violations[:20]))
    return 1 if violations else 0


def _kill_leader(cluster: Cluster, writers: list[SteadyWriter]) -> float:
    """Kill and restart the leader. Return the longest gap between writes, in seconds."""
    leader = cluster.leader()
    killed_at = time.monotonic()
    cluster.kill(leader)
    _wait_for_writes(writers)
    cluster.start(leader)
    until(lambda: _is_healthy(cluster), "all nodes are back", TIMEOUT_S)
    _wait_for_writes(writers)
    times = [at for writer in writers for at in list(writer.acknowledged_at) if at > killed_at]
    return max(late - early for early, late in pairwise([killed_at, *sorted(times)]))


def _is_healthy(cluster: Cluster) -> bool:
    """Return whether every node is up and knows a leader, so that the next kill leaves a quorum."""
    reports = poll_once(dict(zip(cluster.names, cluster.endpoints, strict=True)), 1.0)
    return len(reports) == len(cluster.names) and all(
        report.status.leader for report in reports.values()
    )


def _wait_for_writes(writers: list[SteadyWriter]) -> None:
    def count() -> int:
        return sum(len(writer.acknowledged_at) for writer in writers)

    goal = count() + WRITES_BETWEEN
    until(lambda: count() >= goal, f"{WRITES_BETWEEN} more writes succeed", TIMEOUT_S)


if __name__ == "__main__":
    sys.exit(main())
