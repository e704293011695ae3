"""Runs the simulation for many seeds, or replays one.

python -m kvorum.sim --seeds 1000 [--from N] [--jobs J]
python -m kvorum.sim --minutes 60 [--from N] [--jobs J]
python -m kvorum.sim --seed N [--trace]

By default it simulates bare Raft cores; `--nodes` simulates whole nodes and their clerks, and
`--regions` a sharded space on such nodes. With `--liveness`, those two end with lasting faults
instead of healing. A failure prints the command that replays it, and ends the run unless it has
`--keep-going`.
"""

import argparse
import gc
import multiprocessing
import os
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import count
from typing import NamedTuple

from .core.simulation import Simulation
from .nodes.liveness import STALLS
from .nodes.simulation import NodeSimulation
from .regions.simulation import RegionSimulation
from .transcript import Transcript

Kind = Callable[[int, Transcript], Simulation | NodeSimulation | RegionSimulation]

FLAGS = {Simulation: "", NodeSimulation: "--nodes ", RegionSimulation: "--regions "}

BATCH = 64
"""The number of seeds per worker process in each batch of a `--minutes` run."""

VERDICT_LINES = 3
"""A failure's report ends with the violation, its location and the replay command."""


class Outcome(NamedTuple):
    """The result of one seed. `failure` is empty if every invariant held."""

    seed: int
    stats: Counter[str]
    failure: str


def run_seed(seed: int, transcript: Transcript, kind: Kind = Simulation) -> Outcome:
    """Run one simulation until it finishes or violates an invariant."""
    simulation = kind(seed, transcript)
    try:
        simulation.run()
    except Exception as error:  # noqa: BLE001 - any exception is a failure to report
        return Outcome(seed, simulation.timeline.stats, _failure(simulation, error, transcript))
    return Outcome(seed, simulation.timeline.stats, "")


def run_seeds(seeds: Iterable[int], jobs: int, kind: Kind = Simulation) -> Iterator[Outcome]:
    """Run simulations in `jobs` processes, yielding the outcomes in seed order."""
    run_one = partial(_run_one_of_many, kind)
    if jobs == 1:
        yield from map(run_one, seeds)
        return
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        yield from pool.imap(run_one, seeds, chunksize=8)


def run_minutes(
    minutes: float, first: int, jobs: int, kind: Kind = Simulation
) -> Iterator[Outcome]:
    """Run consecutive seeds from `first` until the time is up."""
    deadline = time.monotonic() + minutes * 60
    for start in count(first, BATCH * jobs):
        if time.monotonic() >= deadline:
            return
        yield from run_seeds(range(start, start + BATCH * jobs), jobs, kind)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line, and return 0 if every invariant held."""
    options = _parse(arguments)
    kind = partial(options.kind, liveness=True) if options.liveness else options.kind
    if options.seed is not None:
        return _replay(options.seed, kind, trace=options.trace)
    if options.minutes is not None:
        outcomes = run_minutes(options.minutes, options.first, options.jobs, kind)
    else:
        seeds = range(options.first, options.first + options.seeds)
        outcomes = run_seeds(seeds, max(1, min(options.jobs, options.seeds)), kind)
    return _report(outcomes, keeps_going=options.keep_going)


def _replay(seed: int, kind: Kind, *, trace: bool) -> int:
    """Run the simulation for one seed, and print a hash of its event log.

    Two runs of the same seed must print the same hash.
    """
    transcript = Transcript(keep=None, live=trace)
    code = _report(run_seed(each, transcript, kind) for each in [seed])
    print(f"transcript {transcript.digest()}")
    return code


def _run_one_of_many(kind: Kind, seed: int) -> Outcome:
    """Run the simulation for one seed, with the garbage collector disabled for speed.

    The simulation's objects stay alive until it ends, so collecting earlier would free little.
    """
    gc.disable()
    outcome = run_seed(seed, Transcript(), kind)
    if seed % 16 == 0:
        gc.collect()
    return outcome


def _report(outcomes: Iterable[Outcome], *, keeps_going: bool = False) -> int:
    """Print each failure, then the summed event counts and a summary. Return the exit code."""
    started = time.monotonic()
    stats: Counter[str] = Counter()
    seeds = 0
    failures = []
    stalled_seeds = []
    for outcome in outcomes:
        if outcome.failure:
            print(outcome.failure, flush=True)
            if not keeps_going:
                return 1
            failures.append(outcome.failure)
        if outcome.stats[STALLS]:
            stalled_seeds.append(str(outcome.seed))
        seeds += 1
        stats.update(outcome.stats)
    seconds = time.monotonic() - started
    for name in sorted(stats):
        print(f"{stats[name]:>14,} {name}")
    if stalled_seeds:
        print(f"{STALLS}, which no guarantee covers: seed {', '.join(stalled_seeds)}")
    if failures:
        print(f"{len(failures)} of {seeds} seeds failed:")
        for failure in failures:
            print(*failure.splitlines()[-VERDICT_LINES:], sep="\n")
        return 1
    rate = stats["messages"] / seconds
    print(f"{seeds} seeds passed: {seconds:.1f} s, {rate:,.0f} messages a second")
    return 0


def _failure(
    simulation: Simulation | NodeSimulation | RegionSimulation,
    error: Exception,
    transcript: Transcript,
) -> str:
    """Format a failure: recent events, server states, the violation and a replay command."""
    violation = str(error) if isinstance(error, AssertionError) and str(error) else repr(error)
    is_liveness = not isinstance(simulation, Simulation) and simulation.liveness
    flag = FLAGS[type(simulation)]
    if is_liveness:
        flag += "--liveness "
    frame = traceback.extract_tb(error.__traceback__)[-1]
    lines = [
        *transcript.lines()[-60:],
        *simulation.cluster.lines(),
        f"faults: {simulation.swarm.faults}",
        f"requests: {simulation.swarm.requests}",
        f"seed {simulation.seed} failed: {violation}",
        f"at {os.path.relpath(frame.filename)}:{frame.lineno}",
        f"replay: python -m kvorum.sim {flag}--seed {simulation.seed}",
    ]
    return "\n".join(lines)


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m kvorum.sim",
        description="Run seeded simulations of a cluster under faults.",
    )
    parser.add_argument("--seeds", type=int, default=100, help="number of seeds to run")
    parser.add_argument("--minutes", type=float, help="run for this long instead")
    parser.add_argument("--from", type=int, default=0, dest="first", help="the first seed")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="parallel processes")
    parser.add_argument("--keep-going", action="store_true", help="go on after a failing seed")
    parser.add_argument("--seed", type=int, help="replay a single seed")
    parser.set_defaults(kind=Simulation)
    kinds = partial(parser.add_mutually_exclusive_group().add_argument, action="store_const")
    kinds("--nodes", dest="kind", const=NodeSimulation, help="simulate whole nodes")
    kinds("--regions", dest="kind", const=RegionSimulation, help="simulate a sharded space")
    parser.add_argument("--trace", action="store_true", help="with --seed, print every event")
    parser.add_argument("--liveness", action="store_true", help="make faults last instead of heal")
    options = parser.parse_args(arguments)
    if options.liveness and options.kind is Simulation:
        parser.error("--liveness needs --nodes or --regions")
    return options
