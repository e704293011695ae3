"""Runs other projects' tests on etcd 3.7 and on Kvorum. `make compat` builds what this needs."""

import argparse
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rich.console import Console

from tests.compat.report import Comparison, Outcome, Run, table
from tests.compat.suites import BUILD, Kubernetes, Tooz, omitted_kubernetes_tests
from tests.etcd.servers import REFERENCE

Suite = Kubernetes | Tooz

LOGS = BUILD / "logs"
STORES = {"etcd": REFERENCE / "etcd", "kvorum": Path(sys.executable).with_name("kvorum-etcd")}
SUITES: list[Suite] = [
    Kubernetes(cached=False, streamed=False),
    Kubernetes(cached=False, streamed=True),
    Kubernetes(cached=True, streamed=False),
    Kubernetes(cached=True, streamed=True),
    Tooz(),
]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.compat", description=__doc__)
    parser.add_argument("only", nargs="?", default="", help="run the suites with this in the name")
    only = parser.parse_args().only
    suites = [suite for suite in SUITES if only in suite.name]
    if not suites:
        parser.error(f"{only!r} matches none of {', '.join(suite.name for suite in SUITES)}")
    if omitted := omitted_kubernetes_tests():
        sys.exit(f"add to tests/compat/kubernetes/storage_test.go: {', '.join(sorted(omitted))}")

    shutil.rmtree(LOGS, ignore_errors=True)
    print(f"This takes a few minutes. The logs are in {LOGS}.", flush=True)
    with ThreadPoolExecutor(len(suites)) as pool:  # the tests mostly wait
        comparisons = list(pool.map(compare, suites))
    Console(width=100).print(table(comparisons))
    for comparison in comparisons:
        for name in comparison.etcd.tests(Outcome.FAILED):
            print(f"{comparison.suite}: {name} failed on etcd, so it was not compared")
    problems = [f"{each.suite}: {problem}" for each in comparisons for problem in each.problems()]
    print("\n".join(problems) or "Every test that passed on etcd passed on Kvorum.")
    return int(bool(problems))


def compare(suite: Suite) -> Comparison:
    return Comparison(suite.name, run(suite, "etcd"), run(suite, "kvorum"))


def run(suite: Suite, store: str) -> Run:
    try:
        return suite.run(STORES[store], LOGS / store / suite.name)
    except (OSError, subprocess.TimeoutExpired) as error:
        return Run({}, str(error))


if __name__ == "__main__":
    sys.exit(main())
