"""Compares how Kvorum's etcd gateway and etcd handle very large requests and data sets.

    python -m tests.etcd.limits.test_limits [--quick] [--only SYSTEM] [--groups NAME,...] [--nodes N]

Both systems get the same requests from etcd's Go client, which checks every response. A full run
takes about ten minutes and 10 GB of disk for each node.
"""

import argparse
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from kvorum.bench.support.machine import describe_machine
from kvorum.bench.support.systems.base import END_WITH_PARENT, POLL_S, Command, Load, SystemFailed
from kvorum.bench.support.systems.etcd import Etcd
from kvorum.bench.support.systems.gateway import EtcdGateway
from kvorum.bench.support.systems.kvorum import CHECKOUT, git_commit
from kvorum.bench.versus.tables import markdown
from kvorum.config import NodeAddress

REQUEST_BYTES_MAX = 6 * 2**20
QUICK_DIVISOR, QUICK_COUNT_MIN = 200, 500
"""--quick divides the number of keys by QUICK_DIVISOR, but keeps at least QUICK_COUNT_MIN."""


class Step(NamedTuple):
    """One benchmark step, run by the Go etcd client in systems/etcdload/steps.go.

    `title` labels the step in the results table. A step without a title only prepares data for
    later steps.
    """

    name: str
    prefix: str
    keys: int
    size: int = 0
    title: str = ""  # may refer to {keys}


GROUPS = {
    "sizes": [
        Step("long-keys", "long/", 100, 16_384, "{keys} keys of 16 KiB, read in order"),
        Step("large-value", "large", 1, 5 * 2**20, "Put and get a 5 MiB value"),
        Step("connections", "watched", 5_000, 0, "{keys} connections with a watch each"),
    ],
    "leases": [
        Step("many-leases", "event/", 220_000, 256, "Write {keys} leased keys, then renew"),
        Step("one-lease", "one/", 50_000, 256, "One lease with {keys} keys: write, list, revoke"),
    ],
    "reads": [
        Step("fill", "small/", 100_000, 256),
        Step("count", "small/", 100_000, 0, "Count {keys} keys, 20 times"),
        Step("first-page", "small/", 100_000, 0, "First page of {keys} keys, 20 times"),
        Step("replay", "small/", 100_000, 0, "Replay {keys} events"),
        Step("compare", "small/", 100_000, 0, "Compare {keys} keys; 8 nested transactions"),
        Step("txn-reads", "small/", 100_000, 0, "Range, count and sort of {keys} keys in a Txn"),
        Step("overwrite", "hot", 20_000, 256),
        Step("history", "hot", 190, 0, "{keys} historical reads of a hot key in a Txn"),
    ],
    "deletes": [
        Step("fill", "a/", 1_000_000, 64),
        Step("delete", "a/", 1_000_000, 0, "Delete {keys} keys"),
        Step("last-revision", "a/", 1_000_000, 0, "Watch one revision of {keys} events"),
        Step("fill", "b/", 1_000_000, 64),
        Step("delete-values", "b/", 1_000_000, 0, "Delete {keys} keys with previous values"),
    ],
    "large": [
        Step("fill", "big/", 400_000, 10_000),
        Step("count", "big/", 400_000, 0, "Count {keys} values of 10 KB, 20 times"),
        Step("first-page", "big/", 400_000, 0, "First page of {keys} values of 10 KB, 20 times"),
        Step("range", "big/", 10_000, 0, "A range of {keys} values of 10 KB"),
        Step("ranges", "big/", 5_000, 0, "8 parallel ranges of {keys} values of 10 KB"),
    ],
}
"""The benchmark's steps by group. Each group runs on a new cluster."""


class Result(NamedTuple):
    """The cost of one benchmark step. CPU and memory are summed over all server processes."""

    seconds: float
    cpu_s: float
    stall_ms: int  # the longest wait of another client's linearizable read
    memory_mb: float  # the peak growth of anonymous memory
    error: str

    def cells(self) -> list[str]:
        """Format the duration, CPU time, longest read stall and memory growth as table cells."""
        if self.error:
            return ["failed", "", "", ""]
        return [
            f"{self.seconds:.2f}",
            f"{self.cpu_s:.2f}",
            f"{self.stall_ms}",
            f"{self.memory_mb:.0f}",
        ]


class LargeGateway(EtcdGateway):
    """Kvorum's etcd gateway, configured to accept large values and to keep history for a day."""

    name = "kvorum"

    def __init__(self, count: int) -> None:
        super().__init__(count)
        with self._config.open("a") as config:
            config.write(f"limits: {{value_bytes_max: {REQUEST_BYTES_MAX}}}\n")
            config.write("storage: {history_ms: 86400000}\n")


class LargeEtcd(Etcd):
    """An etcd cluster configured to accept requests of up to REQUEST_BYTES_MAX."""

    background_s = 1.0

    def command(self, node: NodeAddress) -> Command:
        """Return the command line that runs an etcd node with a raised request size limit."""
        return [*super().command(node), f"--max-request-bytes={REQUEST_BYTES_MAX}"]


Server = LargeGateway | LargeEtcd
SYSTEMS: dict[str, type[Server]] = {"kvorum": LargeGateway, "etcd": LargeEtcd}


def main() -> int:
    """Run the benchmark and print its results. Return 1 if any step failed on Kvorum."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--quick", action="store_true", help="tiny sizes, as a smoke test")
    parser.add_argument("--only", choices=SYSTEMS, help="run only this system")
    parser.add_argument("--groups", default=",".join(GROUPS), help="default: %(default)s")
    parser.add_argument("--nodes", type=int, default=1, help="the cluster size (default: 1)")
    options = parser.parse_args()
    if unknown := set(options.groups.split(",")) - GROUPS.keys():
        parser.error(f"unknown group: {', '.join(sorted(unknown))}")
    if hint := Etcd.install_hint():
        parser.error(hint)
    groups = [GROUPS[name] for name in options.groups.split(",")]
    if options.quick:  # one cluster is enough for so little data
        groups = [[_shrunk(step) for steps in groups for step in steps]]
    names = [options.only] if options.only else list(SYSTEMS)

    results: dict[str, dict[str, Result]] = {}
    for steps in groups:
        for name in names:
            with SYSTEMS[name](options.nodes) as system:
                for title, result in _run_group(system, steps, settles=not options.quick):
                    print(
                        f"{name}: {title}: {result.error or ', '.join(result.cells())}", flush=True
                    )
                    results.setdefault(title, {})[name] = result
    command = " ".join(["python -m tests.etcd.limits.test_limits", *sys.argv[1:]])
    versions = f"kvorum {git_commit(CHECKOUT)}, {Etcd.version()}; nodes: {options.nodes}"
    print("", _table(results, names), "", f"`{command}`", *describe_machine(), versions, sep="\n")
    return int(any(row["kvorum"].error for row in results.values() if "kvorum" in row))


def _shrunk(step: Step) -> Step:
    return step._replace(keys=min(step.keys, max(QUICK_COUNT_MIN, step.keys // QUICK_DIVISOR)))


def _run_group(system: Server, steps: list[Step], *, settles: bool) -> Iterator[tuple[str, Result]]:
    client = END_WITH_PARENT + system.load_command(Load("get", 1, 1, 0, 1, total=1))
    failed_setups: dict[str, Result] = {}  # by prefix
    for step in steps:
        command = [*client, step.name, step.prefix, str(step.keys), str(step.size)]
        result = failed_setups.get(step.prefix)
        if result is None:
            with _probing(client) as stalls:
                result = _measure(system, command)
            result = result._replace(stall_ms=stalls[0])
        if step.title:
            yield step.title.format(keys=f"{step.keys:,}"), result
        elif result.error:
            failed_setups[step.prefix] = result._replace(error=f"setup failed: {result.error}")
        if settles:  # otherwise a flush would be charged to the next step
            time.sleep(system.background_s)


@contextmanager
def _probing(client: Command) -> Iterator[list[int]]:
    """Read a key continuously during the `with` block, to measure how long reads stall.

    Yields an empty list. When the block exits, the longest read latency in ms is appended to it.
    """
    stalls: list[int] = []
    pipe = subprocess.PIPE
    command = [*client, "probe", "probe"]
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL) as probe:  # noqa: S603
        assert probe.stdout is not None
        if not probe.stdout.readline():
            raise SystemFailed("the cluster no longer serves reads")
        yield stalls
        stalls.append(int(probe.communicate()[0]))


def _measure(system: Server, command: Command) -> Result:
    pids = system.pids()
    started, cpu_s = time.monotonic(), system.cpu_s()
    memory = peak = anonymous_bytes(pids)
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:  # noqa: S603
        errors = None
        while errors is None:
            with suppress(subprocess.TimeoutExpired):
                _, errors = process.communicate(timeout=POLL_S)
            peak = max(peak, anonymous_bytes(pids))
    error = (errors.strip() or "killed").splitlines()[-1] if process.returncode else ""
    seconds = time.monotonic() - started
    return Result(seconds, system.cpu_s() - cpu_s, 0, (peak - memory) / 1e6, error)


def anonymous_bytes(pids: list[int]) -> int:
    """Return the total resident memory of these processes, excluding memory-mapped files."""
    kibibytes = 0
    for pid in pids:
        with suppress(OSError, IndexError):  # it has exited
            kibibytes += int(
                Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0]
            )
    return kibibytes * 1024


def _table(results: dict[str, dict[str, Result]], names: list[str]) -> str:
    figures = ("time (s)", "CPU (s)", "stall (ms)", "memory (MB)")
    rows = [["Request", *(f"{figure}: {' / '.join(names)}" for figure in figures)]]
    for title, by_system in results.items():
        columns = zip(*(by_system[name].cells() for name in names), strict=True)
        rows.append([title, *map(" / ".join, columns)])
    return markdown(rows)


if __name__ == "__main__":
    sys.exit(main())
