"""Compares the outcomes of the same tests on etcd and on Kvorum."""

from collections import Counter
from enum import StrEnum
from typing import NamedTuple

from rich import box
from rich.table import Table


class Outcome(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"


class Run(NamedTuple):
    """One suite's results on one store."""

    outcomes: dict[str, Outcome]
    error: str = ""  # why the outcomes are incomplete or prove nothing

    def tests(self, outcome: Outcome) -> list[str]:
        return [name for name, actual in self.outcomes.items() if actual == outcome]

    def summary(self) -> str:
        counts = Counter(self.outcomes.values())
        return ", ".join(f"{counts[each]} {each}" for each in Outcome if counts[each]) or "none ran"


class Comparison(NamedTuple):
    suite: str
    etcd: Run
    kvorum: Run

    def problems(self) -> list[str]:
        """Return the reasons why this suite does not show that Kvorum can replace etcd."""
        runs = {"etcd": self.etcd, "Kvorum": self.kvorum}
        if errors := [f"on {store}, {run.error}" for store, run in runs.items() if run.error]:
            return errors
        expected = self.etcd.tests(Outcome.PASSED)
        if not expected:
            return ["no test passed on etcd"]
        return [
            f"{name} passed on etcd, but not on Kvorum"
            for name in expected
            if self.kvorum.outcomes.get(name) != Outcome.PASSED
        ]


def table(comparisons: list[Comparison]) -> Table:
    result = Table("Suite", "etcd", "Kvorum", box=box.MARKDOWN)
    for suite, etcd, kvorum in comparisons:
        result.add_row(suite, etcd.summary(), kvorum.summary())
    return result
