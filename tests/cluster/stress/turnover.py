"""Kills, wipes and replaces every node of a cluster under load, one at a time.

    python -m tests.cluster.stress.turnover [--minutes 10] [--nodes 5] [--clerks 3]

No acknowledged write may be lost, duplicated or missed by a read, and no request may fail. For each
step it prints the longest interval without an acknowledged write.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise
from pathlib import Path
from threading import Event, Thread

from kvorum.client.clerk import Clerk
from tests.ports import reserve_base_port

LAUNCHER = Path(__file__).parents[3] / "launcher.py"

TIMEOUT_S = 30.0
"""The timeout of each request. It is generous so that a busy machine does not fail one."""

SETTLE_S = 0.2
"""The pause between steps, so that clients also make progress on a healthy cluster."""


class TurnoverLoad:
    """A client that writes new keys, counts them, and reads each one back."""

    def __init__(self, number: int, endpoint: str, space: str = "") -> None:
        """Start immediately. If `space` is given, it must already exist."""
        self.written = 0
        self.written_at = [time.monotonic()]
        self.failure: Exception | None = None
        self._name = f"turnover/{number}"
        self._clerk = Clerk(endpoint, timeout=TIMEOUT_S)
        self._keys = self._clerk.space(space) if space else self._clerk
        self._stopping = Event()
        self._thread = Thread(target=self._run, daemon=True)
        self._thread.start()

    def end(self) -> list[str]:
        """Stop, compare the stored data with the acknowledged writes, and return any problems."""
        self._stopping.set()
        self._thread.join()
        if self.failure:
            return [f"{self._name}: a request failed: {self.failure!r}"]
        with self._clerk:
            counted = int(self._keys.get(self._name) or 0)
            values = [item.value for item in self._keys.scan(prefix=f"{self._name}/")]
        is_complete = values == [b"%d" % number for number in range(1, self.written + 1)]
        faults = (
            [] if is_complete else [f"{self._name}: {len(values)} keys, {self.written} written"]
        )
        if counted != self.written:
            faults.append(f"{self._name}: counted {counted}, {self.written} written")
        return faults

    def _run(self) -> None:
        try:
            while not self._stopping.is_set():
                number, key = self.written + 1, f"{self._name}/{self.written + 1:012}"
                self._keys.put(key, str(number))
                self._keys.increment(self._name)
                self.written = number
                self.written_at.append(time.monotonic())
                assert self._keys.get(key) == b"%d" % number, f"{key} is missing"
        except Exception as failure:  # noqa: BLE001 - reported by end()
            self.failure = failure


class Turnover:
    """A local cluster and the disruptions to apply to it."""

    def __init__(self, directory: Path, nodes: int) -> None:
        """Start the cluster."""
        self.data = directory / "data"
        self.base_port = reserve_base_port(nodes)
        self.names = [f"node{number}" for number in range(1, nodes + 1)]
        self._last = nodes
        self.do("up", "--detach", "--nodes", str(nodes), "--base-port", str(self.base_port))

    def do(self, *words: str) -> None:
        """Run a `kvorum` command, and exit if it fails."""
        command = [sys.executable, str(LAUNCHER), *words, "--data", str(self.data)]
        pipe = subprocess.PIPE
        process = subprocess.run(command, stdout=pipe, stderr=pipe, text=True, check=False)
        if process.returncode:
            sys.exit(f"kvorum {' '.join(words)}: {process.stdout}{process.stderr}")

    def steps(self) -> Iterator[tuple[str, Callable[[], None]]]:
        """Yield disruptions forever, cycling through the nodes."""
        while True:
            for name in tuple(self.names):
                yield f"{name} is killed", partial(self._kill, name)
                yield f"{name} loses its disk", partial(self._wipe, name)
                yield f"{name} is replaced", partial(self._replace, name)
                yield "all nodes restart", partial(self.do, "node", "restart")

    def _kill(self, name: str) -> None:
        """Kill a node and wait for its supervisor to restart it."""
        self.do("fault", "kill", name)
        self.do("node", "start", name)

    def _wipe(self, name: str) -> None:
        self.do("member", "rebuild", name)  # returns once it is a voter again
        shutil.rmtree(self.data / f"{name}.damaged")

    def _replace(self, name: str) -> None:
        self._last += 1
        successor = f"node{self._last}"
        self.do("member", "replace", name, successor)
        self.names[self.names.index(name)] = successor
        shutil.rmtree(self.data / name)


def run(directory: Path, nodes: int, clerks: int, steps: int, seconds: float) -> list[str]:
    """Run at least `steps` steps and for at least `seconds`, and return the problems found."""
    cluster = Turnover(directory, nodes)
    try:
        endpoint = f"127.0.0.1:{cluster.base_port + 1}"
        loads = [TurnoverLoad(number, endpoint) for number in range(clerks)]
        started = time.monotonic()
        for step, (description, act) in enumerate(cluster.steps(), 1):
            before = time.monotonic()
            act()
            time.sleep(SETTLE_S)
            _report(description, before, loads)
            is_done = step >= steps and time.monotonic() - started >= seconds
            if is_done or any(load.failure for load in loads):
                break
        faults = [fault for load in loads for fault in load.end()]
        print(f"{step} steps, {sum(load.written for load in loads):,} keys written", flush=True)
        return faults
    finally:
        cluster.do("down")


def main() -> int:
    """Run the test. On failure, keep the data and logs and return 1."""
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.stress.turnover")
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--clerks", type=int, default=3)
    arguments = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="kvorum-turnover-"))
    faults = run(directory, arguments.nodes, arguments.clerks, 3, 60 * arguments.minutes)
    for fault in faults:
        print(fault)
    if faults:
        print(f"data and logs are in {directory}")
        return 1
    shutil.rmtree(directory)
    print("no acknowledged write was lost or duplicated, and no request failed")
    return 0


def _report(description: str, since: float, loads: list[TurnoverLoad]) -> None:
    """Print the step's duration and the longest interval in which no client completed a write."""
    now = time.monotonic()
    times = [timestamp for load in loads for timestamp in load.written_at if timestamp >= since]
    pause = max(later - before for before, later in pairwise(sorted([since, *times, now])))
    print(f"{description}: {now - since:5.1f} s, longest pause {1000 * pause:5.0f} ms", flush=True)


if __name__ == "__main__":
    sys.exit(main())
