"""Apply each mutant to a copy of the source and check that a test catches it."""

import argparse
import os
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.mutants.mutant import Mutant
from tests.mutants.runner import HarnessError, Verdict, check_baseline, copy_source, run_mutant
from tests.mutants.table import MUTANTS


def main() -> int:
    """Print what caught each mutant. Return 1 if any survives, or 2 if the run itself failed."""
    options = _options()
    selected = [mutant for mutant in MUTANTS if options.only in {None, mutant.name}]
    if not selected:
        print(f"unknown mutant {options.only}; see --list")
        return 2
    if options.list:
        for mutant in selected:
            print(f"{mutant.name:<40}{mutant.invariant:<19}{mutant.description}")
        return 0

    started = time.monotonic()
    try:
        with TemporaryDirectory(prefix="kvorum-baseline-") as folder:
            original = copy_source(Path(folder))
            check_baseline(original, selected, options.seeds_first)
            survivors = _run_all(original, selected, options)
    except HarnessError as error:
        print(error)
        return 2
    elapsed = time.monotonic() - started
    print(f"{len(selected) - len(survivors)} of {len(selected)} caught in {elapsed:.0f} s")
    for mutant in survivors:
        print(f"SURVIVED {mutant.name} in {mutant.file}: {mutant.description}")
    return 1 if survivors else 0


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("--only", metavar="NAME", help="run only this mutant")
    parser.add_argument("--list", action="store_true", help="list the mutants and exit")
    parser.add_argument("--seeds", type=int, default=1000, help="seeds to try as a last resort")
    parser.add_argument("--seeds-first", type=int, default=20, help="seeds expected to suffice")
    parser.add_argument("--workers", type=int, default=os.cpu_count(), help="parallel runs")
    return parser.parse_args()


def _run_all(
    original: Path, mutants: Sequence[Mutant], options: argparse.Namespace
) -> list[Mutant]:
    """Test the mutants in parallel. Threads are enough, since the work is in subprocesses."""
    survivors = []
    run_one = partial(
        run_mutant, original, seeds_first=options.seeds_first, seeds_max=options.seeds
    )
    print(f"{'mutant':<40}{'invariant':<19}{'seconds':>7}  caught by")
    with ThreadPoolExecutor(options.workers) as pool:
        for verdict in pool.map(run_one, mutants):
            print(_row(verdict), flush=True)
            if verdict.catcher is None:
                survivors.append(verdict.mutant)
    return survivors


def _row(verdict: Verdict) -> str:
    mutant, catcher, seconds = verdict
    caught_by = (catcher or "SURVIVED").removeprefix("tests/")
    return f"{mutant.name:<40}{mutant.invariant:<19}{seconds:>7.1f}  {caught_by}"


sys.exit(main())
