"""Breaks the latency of a put down into stages, using the nodes' counters.

    python -m kvorum.bench.profile [--clients 1,64,1000] [--seconds 5] [--svg FILE]

The script runs the same puts as bench.load, and reads the counters before and after the load.
Without --endpoints, it starts a three-node cluster.
"""

import argparse
import importlib
import importlib.util
import sys
from collections import Counter
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import NamedTuple

from rich import box
from rich.bar import Bar
from rich.console import Console
from rich.table import Table

from .. import Cluster
from ..client import Clerk, NotApplied
from ..client.admin.status import leadership, poll_once
from .figures.stages import Profile, compute_stages, node_cost
from .load import LoadPlan, run_load
from .machine import describe_machine
from .measurements import Latencies, Measurement
from .systems.kvorum import CHECKOUT, git_commit

CLIENTS = "1,64,1000"
CONNS_MAX = 100
STATUS_S = 2.0
TIMEOUT_S = 30.0
BAR_COLUMNS = 36


class CounterSnapshot(NamedTuple):
    """The cluster's counters at one moment.

    Holds the leader's name, and a dict from node name to that node's counters.
    """

    leader: str
    counters: dict[str, Counter[str]]


def main() -> int:
    """Run the benchmark and print a chart for each number of clients."""
    arguments = _arguments()
    console = Console(highlight=False)
    profiles = []
    with nullcontext() if arguments.endpoints else Cluster(3) as cluster:
        if cluster:
            arguments.endpoints = cluster.endpoints
        for clients in arguments.clients:
            profiles.append(_measure(_plan(arguments, clients)))
            _show(console, profiles[-1])
    if arguments.svg:
        command = " ".join(["python -m kvorum.bench.profile", *sys.argv[1:]])
        notes = "\n".join([*describe_machine(), f"kvorum {git_commit(CHECKOUT)}", command])
        importlib.import_module("kvorum.bench.figures.stage_plot").draw(
            profiles, notes, arguments.svg
        )
        console.print(f"saved in {arguments.svg}")
    return 0


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.profile", description=__doc__)
    parser.add_argument("--clients", type=_numbers, default=CLIENTS, help=f"default: {CLIENTS}")
    parser.add_argument("--seconds", type=float, default=5.0, help="per load; default: 5")
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--keys", type=int, default=100_000, help="number of distinct keys")
    parser.add_argument("--endpoints", type=lambda text: text.split(","), metavar="HOST:PORT,...")
    parser.add_argument("--svg", type=Path, metavar="FILE", help="also save the charts as SVG")
    arguments = parser.parse_args()
    if arguments.svg and importlib.util.find_spec("matplotlib") is None:
        parser.error("--svg needs matplotlib: pip install 'kvorum[bench]'")
    return arguments


def _numbers(text: str) -> list[int]:
    numbers = [int(word) for word in text.split(",")]
    if min(numbers) < 1:
        raise argparse.ArgumentTypeError("at least one client is needed")
    return numbers


def _plan(arguments: argparse.Namespace, clients: int) -> LoadPlan:
    return LoadPlan(
        op="put",
        clients=clients,
        conns=min(clients, CONNS_MAX),
        total=0,
        seconds=arguments.seconds,
        value=b"v" * arguments.value_bytes,
        keys=range(arguments.keys),
        consistency="linearizable",
        timeout_s=TIMEOUT_S,
        endpoints=arguments.endpoints,
    )


def _measure(plan: LoadPlan) -> Profile:
    snapshots: list[CounterSnapshot] = []
    measurement = run_load(
        plan, lambda _: None, lambda: snapshots.append(_snapshot(plan.endpoints))
    )
    snapshots.append(_snapshot(plan.endpoints))
    before, after = snapshots
    if after.leader != before.leader:
        sys.exit("kvorum.bench.profile: the leader changed during the load: try again")
    deltas = {
        name: counters - before.counters[name]
        for name, counters in after.counters.items()
        if name in before.counters
    }
    return _profile(plan.clients, measurement, after.leader, deltas)


def _profile(
    clients: int, measurement: Measurement, leader: str, deltas: dict[str, Counter[str]]
) -> Profile:
    latencies: Latencies = sum(measurement.minutes, Counter())
    puts = latencies.total()
    if not puts:
        sys.exit("kvorum.bench.profile: no put succeeded")
    mean_us = sum(microseconds * count for microseconds, count in latencies.items()) / puts
    return Profile(
        clients,
        puts / (measurement.ended - measurement.started),
        mean_us,
        compute_stages(deltas[leader], measurement.cpu_s / puts * 1e6, mean_us),
        leader,
        [node_cost(name, counts, puts) for name, counts in sorted(deltas.items())],
    )


def read_counters(endpoint: str, timeout_s: float) -> dict[str, int] | None:
    """Return a node's counters, or None if it does not respond in time."""
    with Clerk(endpoint) as clerk, suppress(NotApplied):
        return clerk.admin.counters(endpoint, timeout=timeout_s)
    return None


def _snapshot(endpoints: list[str]) -> CounterSnapshot:
    reports = poll_once({endpoint: endpoint for endpoint in endpoints}, STATUS_S)
    by_node = {
        report.status.name: Counter(read_counters(endpoint, STATUS_S))
        for endpoint, report in reports.items()
    }
    leader = leadership(report.status for report in reports.values()).leader
    if leader is None or not by_node[leader]:
        sys.exit("kvorum.bench.profile: could not read the leader's counters")
    return CounterSnapshot(
        leader, {name: counters for name, counters in by_node.items() if counters}
    )


def _show(console: Console, profile: Profile) -> None:
    mean_us = profile.mean_us
    title = f"clients: {profile.clients:,}; {profile.per_s:,.0f} puts/s, mean {mean_us:,.0f} µs"
    stages = _table("stage", "µs", "%")
    stages.add_column("timeline", width=BAR_COLUMNS)
    start_us = 0.0
    for name, us in profile.stages:
        bar = Bar(mean_us, start_us, start_us + us, width=BAR_COLUMNS, color="cyan")
        stages.add_row(name, f"{us:,.0f}", f"{100 * us / mean_us:.0f}", bar)
        start_us += us
    nodes = _table("node", "KVServer µs/put", "Raft µs/put", "puts/write", "write ms", "sync ms")
    for name, *values in profile.nodes:
        cells = [f"{value:,.2f}" for value in values]
        nodes.add_row(f"{name} (leader)" if name == profile.leader else name, *cells)
    console.print("", title, stages, nodes, sep="\n")


def _table(first: str, *others: str) -> Table:
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False)
    table.add_column(first)
    for name in others:
        table.add_column(name, justify="right")
    return table


if __name__ == "__main__":
    sys.exit(main())
