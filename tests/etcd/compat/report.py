"""Compares the outcomes of the same tests on etcd and on Kvorum."""

from enum import StrEnum
from fnmatch import fnmatchcase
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
        """Return the tests with this outcome, except those that only repeat a subtest's."""
        names = [name for name, actual in self.outcomes.items() if actual == outcome]
        return [name for name in names if not any(each.startswith(f"{name}/") for each in names)]

    def summary(self) -> str:
        counts = {each: len(self.tests(each)) for each in Outcome}
        return ", ".join(f"{counts[each]} {each}" for each in Outcome if counts[each]) or "none ran"


class Comparison(NamedTuple):
    suite: str
    etcd: Run
    kvorum: Run
    excuses: tuple[str, ...] = ()  # patterns of the tests that cannot pass on Kvorum

    def problems(self) -> list[str]:
        """Return the reasons why this suite does not show that Kvorum can replace etcd."""
        runs = {"etcd": self.etcd, "Kvorum": self.kvorum}
        if errors := [f"on {store}, {run.error}" for store, run in runs.items() if run.error]:
            return errors
        expected = self.etcd.tests(Outcome.PASSED)
        if not expected:
            return ["no test passed on etcd"]
        failed = self.kvorum.tests(Outcome.FAILED)
        # A test can fail although all its subtests have passed.
        expected += [name for name in failed if self.etcd.outcomes.get(name) == Outcome.PASSED]
        return [
            f"{name} passed on etcd, but not on Kvorum"
            for name in dict.fromkeys(expected)
            if self.kvorum.outcomes.get(name) != Outcome.PASSED and not self._is_excused(name)
        ] + [
            f"etcd-testing.md excuses {pattern}, but no such test failed on Kvorum"
            for pattern in self.excuses
            if not any(fnmatchcase(name, pattern) for name in failed)
        ]

    def excused(self) -> list[str]:
        """Return the excused tests that failed, or that a panic kept from running."""
        names = filter(self._is_excused, self.etcd.tests(Outcome.PASSED))
        return [name for name in names if self.kvorum.outcomes.get(name) != Outcome.PASSED]

    def _is_excused(self, name: str) -> bool:
        return any(fnmatchcase(name, each) for each in self.excuses)


def table(comparisons: list[Comparison]) -> Table:
    result = Table("Suite", "etcd", "Kvorum", "Excused", box=box.MARKDOWN)
    for each in comparisons:
        excused = str(len(each.excused()) or "")
        result.add_row(each.suite, each.etcd.summary(), each.kvorum.summary(), excused)
    return result
