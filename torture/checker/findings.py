"""The rules, and what checking them has found."""

from collections import Counter
from enum import Enum
from typing import NamedTuple

from ..history import Operation

EXAMPLES_MAX = 2
"""How many violations of each rule are kept. Later ones are often consequences of the first."""


class Rule(Enum):
    """A checked property. Rules that name a cause come before those that show its effects."""

    EXACTLY_ONCE = "No write is applied twice."
    NOT_APPLIED = "A write that was reported as not applied never takes effect."
    FRESH_READS = "A read sees every write that any client saw before the read began."
    INTEGRITY = "Every change to a key was requested by a client, or is an expiry."
    DURABILITY = "Acknowledged writes keep their revisions, and the final state includes them."
    SERIALIZABLE = "Reads and conditions match a replay of the writes in revision order."
    ATOMICITY = "No read and no restored backup has only part of a transaction across regions."
    REAL_TIME = "The order of revisions agrees with real time."
    CLIENT_ORDER = "A client's pipelined writes are applied in the order of submission."
    WATCH_ORDER = "A watch delivers events once and in revision order, also when it resumes."
    WATCH_COMPLETE = "A watch delivers exactly the changes up to the revision that it reports."
    EXPIRY = "Keys and leases expire, but never early, and a lease takes all its keys with it."
    FENCING = "A lock has one holder, tokens increase, and a fence holds only for the holder."
    HOLDERS = "A semaphore stays within its limit, and a scheduled job's runs do not overlap."
    QUEUE = "No job is lost, invented, completed twice, taken early or attempted too often."
    SCHEDULER = "An attempt has one claimant, and each firing is either run or coalesced."
    PERMISSIONS = "A user cannot write while its permission is revoked."
    AVAILABILITY = "Reads and writes never stall for long while a majority is healthy."

    @property
    def label(self) -> str:
        return self.name.lower().replace("_", "-")


class Violation(NamedTuple):
    """A broken rule, and the operations that prove it. The first one is the offender."""

    rule: Rule
    message: str
    operations: list[Operation]


class Findings:
    """Counts the checks and the violations of each rule."""

    def __init__(self) -> None:
        self.checks: Counter[Rule] = Counter()
        self.failures: Counter[Rule] = Counter()
        self._examples: dict[Rule, list[Violation]] = {rule: [] for rule in Rule}

    @property
    def violations(self) -> list[Violation]:
        """The first violations of each rule."""
        return [each for examples in self._examples.values() for each in examples]

    def count(self, rule: Rule, checks: int = 1) -> None:
        self.checks[rule] += checks

    def fail(self, rule: Rule, message: str, *proof: Operation | None) -> None:
        self.failures[rule] += 1
        if self.failures[rule] <= EXAMPLES_MAX:
            distinct = {id(each): each for each in proof if each}
            self._examples[rule].append(Violation(rule, message, list(distinct.values())))
