"""Compares Kvorum's latency with etcd's and Redis's, on slow disks and networks.

    python -m kvorum.bench.latency [--profiles zones slow-disk regions]

Each node has its own disk, and is one round trip away from the other nodes and from the clients.
It must run as root, and takes about nine minutes.
"""

if not __package__:  # run by its path, so that the imports below would fail
    raise SystemExit("run this as `python -m kvorum.bench.latency`, after `make env`")

import argparse
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from statistics import median
from subprocess import CalledProcessError
from typing import NamedTuple

from ...platforms.signals import raise_on_termination
from ..support.machine import describe_machine, git_commit
from ..support.processes import SystemFailed, run_command
from ..support.systems.etcd import PROGRAMS
from ..support.turns import Turns
from .loads import LOADS, measure_cluster, measure_puts
from .systems import NODES, install_hint, start_embedded, start_etcd, start_kvorum, start_redis
from .testbed import Testbed

MODULE = "kvorum.bench.latency"
IS_ISOLATED = "BENCH_LATENCY_IS_ISOLATED"


class Profile(NamedTuple):
    """The speed of the disks and the network."""

    flush_ms: float
    round_trip_ms: float


PROFILES = {
    "zones": Profile(flush_ms=2, round_trip_ms=1),
    "slow-disk": Profile(flush_ms=8, round_trip_ms=0.3),
    "regions": Profile(flush_ms=2, round_trip_ms=30),
}


class Comparison(NamedTuple):
    """One row of the table. Each function measures one system for some seconds."""

    title: str
    kvorum: Callable[[float], list[float]]
    other: Callable[[float], list[float]]
    systems: tuple[str, str]  # their names in `Testbed.turns`


def main() -> None:
    """Print a table of median latencies."""
    arguments = _arguments()
    if hint := install_hint():
        sys.exit(hint)
    if IS_ISOLATED not in os.environ:
        _restart_in_namespaces()
    raise_on_termination()  # so that all systems are stopped
    for note in _notes():
        print(f"- {note}")
    print("\n| Flush; round trip | Load | Kvorum, ms | etcd or Redis, ms | Ratio |")
    print("|---|---|---:|---:|---:|")
    for name in arguments.profiles:
        _run_profile(PROFILES[name], arguments.rounds, arguments.seconds)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=f"python -m {MODULE}", description=__doc__)
    parser.add_argument("--profiles", nargs="+", choices=PROFILES, default=list(PROFILES))
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each load")
    arguments = parser.parse_args()
    if arguments.rounds <= 0 or arguments.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    return arguments


def _restart_in_namespaces() -> None:
    """Keep the benchmark's mounts, devices and ports apart from the machine's."""
    command = ["unshare", "--net", "--mount", sys.executable, "-m", MODULE, *sys.argv[1:]]
    os.execvpe(command[0], command, os.environ | {IS_ISOLATED: "1"})  # noqa: S606 - our own command


def _notes() -> list[str]:
    command = " ".join(["python -m", MODULE, *sys.argv[1:]])
    etcd_version = run_command(str(PROGRAMS / "etcd"), "--version").split()[2]
    redis_version = run_command("redis-server", "--version").partition("v=")[2].split()[0]
    versions = f"kvorum {git_commit()}, etcd {etcd_version}, redis {redis_version}"
    return [f"`{command}`", *describe_machine(), versions]


def _run_profile(profile: Profile, rounds: int, seconds: float) -> None:
    label = f"{profile.flush_ms:g} ms; {profile.round_trip_ms:g} ms"
    with ExitStack() as cleanup:
        testbed = Testbed(cleanup)
        try:
            for comparison in _start_systems(testbed, profile):
                kvorum_ms, other_ms = _medians(comparison, testbed.turns, rounds, seconds)
                figures = f"{kvorum_ms:.1f} | {other_ms:.1f} | {kvorum_ms / other_ms:.2f}"
                print(f"| {label} | {comparison.title} | {figures} |", flush=True)
        except CalledProcessError as error:
            sys.exit(f"{error}\n{error.stderr}{testbed.last_log_lines()}")
        except SystemFailed as error:
            sys.exit(f"{error}\n{testbed.last_log_lines()}")


def _start_systems(testbed: Testbed, profile: Profile) -> list[Comparison]:
    testbed.add_link(profile.round_trip_ms)
    disks = {node: testbed.add_disk(f"disk{node}", profile.flush_ms) for node in NODES}
    etcd = start_etcd(testbed, disks)
    kvorum = start_kvorum(testbed, disks)
    on_clusters = [
        Comparison(
            load.title,
            partial(measure_cluster, kvorum.gateway if load.uses_gateway else kvorum, load),
            partial(measure_cluster, etcd, load),
            ("kvorum", "etcd"),
        )
        for load in LOADS
    ]
    on_one_host = Comparison(
        "An embedded node's puts against Redis's, without a network",
        partial(measure_puts, start_embedded(testbed, disks[1])),
        partial(measure_puts, start_redis(testbed, disks[1])),
        ("embedded", "redis"),
    )
    testbed.cleanup.enter_context(testbed.turns)  # last, so that all resume before they are stopped
    return [*on_clusters, on_one_host]


def _medians(
    comparison: Comparison, turns: Turns, rounds: int, seconds: float
) -> tuple[float, float]:
    kvorum: list[float] = []
    other: list[float] = []
    kvorum_name, other_name = comparison.systems
    for _ in range(rounds):
        turns.give_to(kvorum_name)
        kvorum += comparison.kvorum(seconds)
        turns.give_to(other_name)
        other += comparison.other(seconds)
    return median(kvorum), median(other)


if __name__ == "__main__":
    main()
