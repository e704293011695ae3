"""Divides a transaction into one part for each region, and assembles the parts' results."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ....messages.history import KeyRange
from ....messages.regions import intersection
from ...commands import encode
from ...commands.command import Command
from ...commands.spans import spans_of
from ...commands.transaction import UNCHANGED, VERSION, BranchResult, Compare, Transaction
from ..op.compares import NOT_EQUAL
from .fan_out import combine_results, for_each_region
from .routes import Route

SpanRoutes = Mapping[tuple[bytes | None, KeyRange], list[Route]]
"""The routes that cover each space and key range of a transaction, in the order of their use."""

Condition = tuple[int, Compare]
"""A region, and a compare of keys in that region."""


@dataclass(slots=True)
class Part:
    """One region's share of a transaction; see kv/commands/two_phase.py."""

    compares: dict[Compare, bool] = field(default_factory=dict)  # with their expected results
    then: list[Command] = field(default_factory=list)
    otherwise: list[Command] = field(default_factory=list)

    @property
    def failing(self) -> tuple[int, ...]:
        """The indexes of the compares that are expected to be false."""
        return tuple(index for index, holds in enumerate(self.compares.values()) if not holds)

    @property
    def transaction(self) -> Transaction:
        """The part as it is sent."""
        return Transaction(tuple(self.compares), tuple(self.then), tuple(self.otherwise))


class _Placed(NamedTuple):
    command: Command
    places: list[tuple[int, int]]  # a region, and an index into the `then` of its part


class _Branch(NamedTuple):
    succeeded: bool
    commands: list[_Placed | _Branch]  # a nested transaction has a branch of its own


class Plan:
    """What each region must check and run, if the compares have the results that were last seen.

    Args:
        transaction: The whole transaction.
        routes: Where its keys are.
        seen: The results that regions have reported. Any other compare is assumed to hold.
    """

    def __init__(
        self, transaction: Transaction, routes: SpanRoutes, seen: Mapping[Condition, bool]
    ) -> None:
        self.parts: defaultdict[int, Part] = defaultdict(Part)
        self.first_region: int | None = None  # of the first command that runs
        self._routes = routes
        self._seen = seen
        self._region_of_first_key = next(iter(routes.values()))[0].region
        self._root = self._choose(transaction)
        if not self.parts:
            self.parts[self._region_of_first_key] = Part()

    def is_settled_by(self, region: int, evaluated: Part) -> bool:
        """Return whether nothing runs, because of compares that one region evaluated together."""
        return self.first_region is None and all(
            number == region and compare in evaluated.compares
            for number, part in self.parts.items()
            for compare in part.compares
        )

    def result(self, results: Mapping[int, BranchResult]) -> BranchResult:
        """Return the transaction's result, given the results of the commands in each region."""
        return _assemble(self._root, results)

    def _choose(self, transaction: Transaction) -> _Branch:
        verdicts = list(map(self._judge, transaction.compares))
        failures = [evidence for holds, evidence in verdicts if not holds]
        for evidence in failures[:1] or [evidence for _, evidence in verdicts]:
            for region, compare in evidence:
                self.parts[region].compares[compare] = self._holds((region, compare))
        chosen, other = transaction.then, transaction.otherwise
        if failures:
            chosen, other = other, chosen
        for command in commands_in(other):
            for region, piece in self._divide(command):
                self.parts[region].otherwise.append(piece)
        commands = [self._choose(c) if type(c) is Transaction else self._place(c) for c in chosen]
        return _Branch(not failures, commands)

    def _judge(self, compare: Compare) -> tuple[bool, list[Condition]]:
        """Return whether a compare is expected to hold, and the conditions that this rests on."""
        pieces = self._pieces(compare, compare.space or b"", (compare.start, compare.end))
        if len(pieces) == 1 or compare.target == UNCHANGED or compare.holds_for(None):
            return all(map(self._holds, pieces)), pieces
        # The compare is false in a region without keys, which matters only if no region has any.
        has_keys = [
            (region, piece._replace(target=VERSION, relation=NOT_EQUAL, operand=0))
            for region, piece in pieces
        ]
        occupied = [one for one, check in zip(pieces, has_keys, strict=True) if self._holds(check)]
        return bool(occupied) and all(map(self._holds, occupied)), pieces + has_keys

    def _holds(self, condition: Condition) -> bool:
        return self._seen.get(condition, True)

    def _place(self, command: Command) -> _Placed:
        places = []
        for region, piece in self._divide(command):
            places.append((region, len(self.parts[region].then)))
            self.parts[region].then.append(piece)
            if self.first_region is None:
                self.first_region = region
        return _Placed(command, places)

    def _divide(self, command: Command) -> list[tuple[int, Command]]:
        span = next(spans_of(encode(command)), None)
        if span is None:  # such as a read of the clock
            return [(self._region_of_first_key, command)]
        is_divided = len(self._routes[span.space, span.keys]) > 1
        return self._pieces(
            for_each_region(command) if is_divided else command, span.space, span.keys
        )

    def _pieces(self, whole: Any, space: bytes | None, keys: KeyRange) -> list[tuple[int, Any]]:  # noqa: ANN401 - a command or a compare
        routes = self._routes[space, keys]
        if len(routes) == 1:
            return [(routes[0].region, whole)]
        ranges = ((route.region, intersection(keys, route.keys) or keys) for route in routes)
        return [(region, whole._replace(start=start, end=end)) for region, (start, end) in ranges]


def commands_in(commands: tuple[Command, ...]) -> Iterator[Command]:
    """Yield the commands, with each transaction replaced by those of both its branches."""
    for command in commands:
        if type(command) is Transaction:
            yield from commands_in((*command.then, *command.otherwise))
        else:
            yield command


def _assemble(branch: _Branch, results: Mapping[int, BranchResult]) -> BranchResult:
    values: list[object] = []
    for each in branch.commands:
        if isinstance(each, _Branch):
            values.append(_assemble(each, results))
        else:
            pieces = [results[region].results[index] for region, index in each.places]
            values.append(pieces[0] if len(pieces) == 1 else combine_results(each.command, pieces))
    return BranchResult(branch.succeeded, tuple(values))
