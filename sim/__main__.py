"""The command line of the simulation: run many seeds, or replay one.

python -m kvorum.sim --seeds 1000 [--from N] [--jobs J]
python -m kvorum.sim --minutes 60 [--from N] [--jobs J]
python -m kvorum.sim --seed N [--trace]

A seed is a world of Raft cores, or with --nodes a world of whole nodes and their clerks. A failure
prints the command that replays it.
"""

import argparse
import gc
import multiprocessing
import os
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import count
from typing import NamedTuple

from .core.simulation import World
from .nodes.simulation import NodeWorld
from .transcript import Transcript

Kind = type[World] | type[NodeWorld]

BATCH = 64
"""How many seeds each process gets at a time when a run is limited by time."""


class Outcome(NamedTuple):
    """The result of one seed; failure is empty if all laws held."""

    facts: Counter[str]
    failure: str


def run_seed(seed: int, transcript: Transcript, kind: Kind = World) -> Outcome:
    """Run one world to its end, or until a law is broken."""
    world = kind(seed, transcript)
    try:
        world.run()
    except Exception as error:  # noqa: BLE001 - any exception in a world is a finding
        return Outcome(world.timeline.facts, _failure(world, error, transcript))
    return Outcome(world.timeline.facts, "")


def run_seeds(seeds: Iterable[int], jobs: int, kind: Kind = World) -> Iterator[Outcome]:
    """Run worlds in so many processes; the outcomes come in the order of the seeds."""
    run_one = partial(_run_one_of_many, kind)
    if jobs == 1:
        yield from map(run_one, seeds)
        return
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        yield from pool.imap(run_one, seeds, chunksize=8)


def run_minutes(minutes: float, first: int, jobs: int, kind: Kind = World) -> Iterator[Outcome]:
    """Run worlds until the time is up."""
    deadline = time.monotonic() + minutes * 60
    for start in count(first, BATCH * jobs):
        if time.monotonic() >= deadline:
            return
        yield from run_seeds(range(start, start + BATCH * jobs), jobs, kind)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run what the command line asks for; return 0 if every law held."""
    asked = _parse(arguments)
    kind = NodeWorld if asked.nodes else World
    if asked.seed is not None:
        return _replay(asked.seed, kind, trace=asked.trace)
    if asked.minutes is not None:
        return _report(run_minutes(asked.minutes, asked.first, asked.jobs, kind))
    seeds = range(asked.first, asked.first + asked.seeds)
    return _report(run_seeds(seeds, max(1, min(asked.jobs, asked.seeds)), kind))


def _replay(seed: int, kind: Kind, *, trace: bool) -> int:
    """Run one seed, and print a digest of its transcript to compare two runs."""
    transcript = Transcript(keep=None, live=trace)
    code = _report(run_seed(each, transcript, kind) for each in [seed])
    print(f"transcript {transcript.digest()}")
    return code


def _run_one_of_many(kind: Kind, seed: int) -> Outcome:
    """Run one seed without the garbage collector: a world's objects all die together."""
    gc.disable()
    outcome = run_seed(seed, Transcript(), kind)
    if seed % 16 == 0:
        gc.collect()
    return outcome


def _report(outcomes: Iterable[Outcome]) -> int:
    """Print the sums of all counts, or the first failure."""
    started = time.monotonic()
    facts: Counter[str] = Counter()
    seeds = 0
    for outcome in outcomes:
        if outcome.failure:
            print(outcome.failure)
            return 1
        seeds += 1
        facts.update(outcome.facts)
    seconds = time.monotonic() - started
    for name in sorted(facts):
        print(f"{facts[name]:>14,} {name}")
    rate = facts["messages"] / seconds
    print(f"{seeds} seeds held every law: {seconds:.1f} s, {rate:,.0f} messages a second")
    return 0


def _failure(world: World | NodeWorld, error: Exception, transcript: Transcript) -> str:
    """The end of the transcript, the servers' states, the broken law, and how to replay it."""
    law = str(error) if isinstance(error, AssertionError) and str(error) else repr(error)
    flag = "--nodes " if isinstance(world, NodeWorld) else ""
    place = traceback.extract_tb(error.__traceback__)[-1]
    lines = [
        *transcript.lines()[-60:],
        *world.cluster.lines(),
        f"faults: {world.swarm.strikes}",
        f"requests: {world.swarm.requests}",
        f"seed {world.seed} breaks a law: {law}",
        f"at {os.path.relpath(place.filename)}:{place.lineno}",
        f"replay: python -m kvorum.sim {flag}--seed {world.seed}",
    ]
    return "\n".join(lines)


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m kvorum.sim",
        description="Servers in simulated worlds, one a seed.",
    )
    parser.add_argument("--seeds", type=int, default=100, help="how many worlds to run")
    parser.add_argument("--minutes", type=float, help="run worlds for so long instead")
    parser.add_argument("--from", type=int, default=0, dest="first", help="the first seed")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes")
    parser.add_argument("--seed", type=int, help="replay this one world")
    parser.add_argument("--nodes", action="store_true", help="whole nodes instead of Raft cores")
    parser.add_argument("--trace", action="store_true", help="print every event of it")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    sys.exit(main())
