"""Runs other projects' tests on etcd 3.7 and on Kvorum. `make compat` builds what this needs."""

import argparse
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rich.console import Console

from tests.etcd.compat.report import Comparison, Outcome, Run, table
from tests.etcd.compat.suites import (
    BUILD,
    EtcdCommon,
    EtcdRobustness,
    Kubernetes,
    Tooz,
    excused_tests,
    omitted_kubernetes_tests,
)
from tests.etcd.servers import REFERENCE

Suite = Kubernetes | Tooz | EtcdCommon | EtcdRobustness

LOGS = BUILD / "logs"
STORES = {"etcd": REFERENCE / "etcd", "kvorum": Path(sys.executable).with_name("kvorum-etcd")}
SUITES: list[Suite] = [
    Kubernetes(cached=False, streamed=False),
    Kubernetes(cached=False, streamed=True),
    Kubernetes(cached=True, streamed=False),
    Kubernetes(cached=True, streamed=True),
    Tooz(),
]
EXCLUSIVE_SUITES: list[Suite] = [EtcdCommon(), EtcdRobustness()]
"""These use fixed ports and have short deadlines, so nothing runs next to them."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.etcd.compat", description=__doc__)
    parser.add_argument("only", nargs="?", default="", help="run the suites with this in the name")
    only = parser.parse_args().only
    names = [suite.name for suite in SUITES + EXCLUSIVE_SUITES]
    if not any(only in name for name in names):
        parser.error(f"{only!r} matches none of {', '.join(names)}")
    suites = [suite for suite in SUITES if only in suite.name]
    if suites and (omitted := omitted_kubernetes_tests()):
        sys.exit(
            f"add to tests/etcd/compat/kubernetes/storage_test.go: {', '.join(sorted(omitted))}"
        )

    shutil.rmtree(LOGS, ignore_errors=True)
    print(f"All suites together take about 35 minutes. The logs are in {LOGS}.", flush=True)
    with ThreadPoolExecutor(len(SUITES)) as pool:  # the tests mostly wait
        comparisons = list(pool.map(compare, suites))
    comparisons += [compare(suite) for suite in EXCLUSIVE_SUITES if only in suite.name]
    Console(width=100).print(table(comparisons))
    for comparison in comparisons:
        for name in comparison.etcd.tests(Outcome.FAILED):
            print(f"{comparison.suite}: {name} failed on etcd, so it was not compared")
    if only in EtcdRobustness.name:
        print(f"{EtcdRobustness.name}: the checks that need etcd's write-ahead log were left out")
    problems = [f"{each.suite}: {problem}" for each in comparisons for problem in each.problems()]
    print("\n".join(problems) or "Every test that passed on etcd passed on Kvorum, or is excused.")
    return int(bool(problems))


def compare(suite: Suite) -> Comparison:
    excuses = excused_tests() if isinstance(suite, EtcdCommon) else ()
    return Comparison(suite.name, run(suite, "etcd"), run(suite, "kvorum"), excuses)


def run(suite: Suite, store: str) -> Run:
    try:
        return suite.run(STORES[store], LOGS / store / suite.name)
    except (OSError, subprocess.SubprocessError) as error:
        return Run({}, str(error))


if __name__ == "__main__":
    sys.exit(main())
