"""The clerk's side of a transaction across regions (docs/internals/transactions.md).

The protocol is written as generators. They yield a list of requests, which are sent in parallel and
come back as a list of outcomes; one request, whose outcome is ignored; or a number of seconds to
sleep.
"""

from collections.abc import Generator, Iterable
from random import Random
from typing import Any, NamedTuple, Protocol

from ....messages.codec import INTEGER_MAX
from ....messages.errors import ErrorCode
from ....messages.peer import SYSTEM_REGION
from ...commands import decode_result, encode, is_read_only
from ...commands.backups import BARRIER_GAP_MS
from ...commands.command import Command, Name
from ...commands.footprint import is_barrier
from ...commands.noop import Noop
from ...commands.regions import CatalogPage, ListRegions
from ...commands.transaction import BranchResult, Transaction
from ...commands.two_phase import (
    AppliedPart,
    Decide,
    Finish,
    GetEpoch,
    GetFinished,
    Prepare,
    RegionIds,
    Vote,
)
from ..follow_up import follow_up
from ..outcomes import Failed, Ok, Outcome, Unknown, rejected
from ..writer import SESSION_BITS
from .two_phase_plan import Condition, Part, Plan, SpanRoutes

CONTACT_S = 1.0
"""A region is probed before any key is locked, unless it has answered a probe this recently.

Otherwise each transaction with a region that is down would lock keys in the healthy ones.
"""

TURN_S, PAUSE_S_MAX = 0.003, 0.1
"""How long to wait for each request that is ahead in a region's queue, and at most."""

RESERVE_S = 0.5
"""No retry starts unless this much time is left.

It could end with an unknown outcome, which leaves keys locked until the regions have settled it.
"""

RESERVE_COMMITS = 3
"""For the same reason, a retry needs enough time for this many commits."""

FINISH_S = 1.0
"""The least time for unlocking, even if the call's deadline has passed."""

_RETRIED = {
    ErrorCode.LOCKED,
    ErrorCode.CONFLICT,
    ErrorCode.REGION_BUSY,
    ErrorCode.SESSION_EXPIRED,
    ErrorCode.SHARE_EXCEEDED,
}


class Send(NamedTuple):
    """A read or a write for one region."""

    region: int
    command: Command
    deadline: float


class Contact(NamedTuple):
    """A region's epoch, and when it reported it."""

    epoch: int
    at: float


type CommitProcedure[T] = Generator[list[Send] | Send | float, Any, T]
"""A part of a commit, which yields the requests to send and its pauses, and returns a T."""


class Context(Protocol):
    """What the transactions of one clerk share."""

    now: float
    random: Random
    contacts: dict[int, Contact]


class Refused(Exception):  # noqa: N818 - an expected outcome
    """A request failed, and the transaction has not committed."""

    def __init__(self, failure: Failed | Unknown, region: int) -> None:
        super().__init__(failure)
        limit = failure.limit if isinstance(failure, Failed) else 0
        self.failure = Failed(failure.code, limit, region)


class TwoPhaseCommit:
    """Runs one transaction, in as many attempts as its deadline allows.

    Attributes:
        is_in_doubt: Whether the transaction may have written something.
    """

    def __init__(
        self, context: Context, transaction: Transaction, routes: SpanRoutes, deadline: float
    ) -> None:
        self.is_in_doubt = False
        self._context = context
        self._transaction = transaction
        self._routes = routes
        self._deadline = deadline
        self._retry_until = deadline - min(RESERVE_S, (deadline - context.now) / 2)
        # How long the last two commits took. One alone may have waited for an election.
        self._commits_s = 0.0, 0.0
        self._has_writes = not is_read_only(transaction)
        self._seen: dict[Condition, bool] = {}
        self._is_contended = False
        self._id = 0  # of the current attempt
        self._to_release: dict[int, None] = {}  # the regions where it has locks or is queued

    def run(self) -> CommitProcedure[Outcome]:
        """Return the transaction's outcome. A failure names the region that caused it."""
        pause_s, is_behind_writes = 0.0, self._has_writes
        while True:
            self._id = self._context.random.getrandbits(SESSION_BITS)
            try:
                if is_behind_writes:
                    yield from self._follow_earlier_writes()
                    is_behind_writes = False
                outcome = yield from self._attempt()
            except Refused as refused:
                outcome = refused.failure
            yield from self._finish(self._to_release, is_committed=False)
            if not isinstance(outcome, Failed) or outcome.code not in _RETRIED:
                return outcome
            if is_barrier(self._transaction.then):  # or some region would always be in its gap
                pause_s = 2 * BARRIER_GAP_MS / 1_000
            if not (yield from self._pause(pause_s)):
                is_over_share = outcome.code is ErrorCode.SHARE_EXCEEDED
                return outcome if is_over_share else Failed(ErrorCode.CONFLICT)
            pause_s = min(2 * pause_s + TURN_S, PAUSE_S_MAX)

    def _follow_earlier_writes(self) -> CommitProcedure[None]:
        """Wait for this clerk's ordinary writes, which travel in other sessions."""
        routes = (route for covering in self._routes.values() for route in covering)
        busy = {route.region for route in routes if route.writes} - {SYSTEM_REGION}
        yield from self._ask(dict.fromkeys(sorted(busy), Noop()))

    def _attempt(self) -> CommitProcedure[Outcome]:
        plan = Plan(self._transaction, self._routes, self._seen)
        # All transactions wait for regions in this order, so none waits for another in a cycle.
        *participants, decider = regions = sorted(plan.parts, reverse=True)
        epoch = (yield from self._probe(regions, decider)) if participants else 0
        votes = yield from self._prepare(plan, participants, decider, epoch)
        if (settled := self._count(plan, votes)) is not None:
            return settled

        if self._has_writes and any(_vote_in(vote).result for vote in votes.values()):
            epoch = INTEGER_MAX  # a revocable lock protects no write, so the decider must refuse
        rejections = (_vote_in(vote).rejection for vote in votes.values())
        part, rejection = plan.parts[decider], next(filter(None, rejections), None)
        if rejection:  # it counts only if the decider's compares confirm the branch
            part, participants = Part(part.compares), []
        command = Decide(
            self._id, RegionIds(tuple(participants)), epoch, part.failing, part.transaction
        )
        decision = yield from self._decide(
            decider, command, writes=self._has_writes and not rejection
        )
        if isinstance(decision, Unknown):
            return decision._replace(region=decider)
        if (settled := self._count(plan, {decider: decision})) is not None:
            return settled
        if rejection:
            return rejected(*rejection)
        return (yield from self._complete(plan, decider, decision))

    def _probe(self, regions: list[int], decider: int) -> CommitProcedure[int]:
        """Check that the regions are up, and return the decider's epoch."""
        contacts, since = self._context.contacts, self._context.now - CONTACT_S
        epochs = {n: contacts[n].epoch for n in regions if n in contacts and contacts[n].at > since}
        results = yield from self._ask({n: GetEpoch() for n in regions if n not in epochs})
        for region, result in results.items():
            epochs[region] = result.value
            contacts[region] = Contact(result.value, self._context.now)
        return epochs[decider]

    def _prepare(
        self, plan: Plan, participants: list[int], decider: int, epoch: int
    ) -> CommitProcedure[dict[int, Ok]]:
        """Lock the participants' keys: all at once, or after a conflict, region by region."""
        parts = {region: plan.parts[region] for region in participants}
        commands: dict[int, Command] = {
            region: Prepare(self._id, decider, epoch, part.failing, part.transaction)
            for region, part in parts.items()
        }
        if is_barrier(self._transaction.then):  # nothing waits for it, so it needs no order
            return _successes((yield from self._await_turns(commands)))
        if len(commands) > 1 and not self._is_contended:
            return (yield from self._ask(commands))
        votes: dict[int, Ok] = {}
        for region, command in commands.items():
            votes |= _successes((yield from self._await_turns({region: command})))
            if _vote_in(votes[region]).failing != parts[region].failing:
                break
        return votes

    def _decide(
        self, decider: int, command: Decide, *, writes: bool
    ) -> CommitProcedure[Ok | Unknown]:
        self.is_in_doubt = writes
        outcome = (yield from self._await_turns({decider: command}))[decider]
        if isinstance(outcome, Unknown) and writes:
            self._to_release.clear()  # only the decider may release the locks now
            return outcome
        self.is_in_doubt = False
        if not isinstance(outcome, Ok):
            self._context.contacts.pop(decider, None)  # its epoch may have changed
            raise Refused(outcome, decider)
        return outcome

    def _count(self, plan: Plan, votes: dict[int, Ok]) -> Outcome | None:
        """Return how the attempt ends, or None if all compares had the expected results."""
        outcome: Outcome | None = None
        for region, vote in votes.items():
            part, failing = plan.parts[region], _vote_in(vote).failing
            if failing == part.failing:
                continue
            for index, compare in enumerate(part.compares):
                self._seen[region, compare] = index not in failing
            corrected = Plan(self._transaction, self._routes, self._seen)
            if corrected.is_settled_by(region, part):
                return Ok(corrected.result({}), vote.revision)
            outcome = Failed(ErrorCode.CONFLICT)
        return outcome

    def _complete(self, plan: Plan, decider: int, decision: Ok) -> CommitProcedure[Outcome]:
        """Have the participants apply a committed transaction, and collect its results."""
        self.is_in_doubt = self._has_writes
        participants = [region for region in plan.parts if region != decider]
        outcomes = yield from self._finish(participants, is_committed=True)
        applied = {decider: AppliedPart(_vote_in(decision).result, decision.revision)}
        results = {}
        try:
            for region, outcome in zip(participants, outcomes, strict=True):
                if plan.parts[region].then or not self._has_writes:  # its lock may be revoked
                    applied[region] = yield from self._result_of_finish(region, outcome)
            for region, each in applied.items():
                results[region] = yield from self._read_rest(region, plan.parts[region], each)
        except Refused as refused:
            if self._has_writes:
                return Unknown(refused.failure.code, refused.failure.region)
            raise
        first = decider if plan.first_region is None else plan.first_region
        return Ok(plan.result(results), applied[first].revision)

    def _finish(
        self, regions: Iterable[int], *, is_committed: bool
    ) -> CommitProcedure[list[Outcome]]:
        deadline = self._context.now + FINISH_S
        if is_committed:
            deadline = self._deadline = max(deadline, self._deadline)
        sends = [Send(each, Finish(self._id, int(is_committed)), deadline) for each in regions]
        self._to_release.clear()
        outcomes: list[Outcome] = (yield sends) if sends else []
        return outcomes

    def _result_of_finish(self, region: int, outcome: Outcome) -> CommitProcedure[AppliedPart]:
        if not (isinstance(outcome, Ok) and outcome.value):  # the decider's notice came first
            outcome = (yield from self._ask({region: GetFinished(self._id)}))[region]
        if not isinstance(outcome.value, AppliedPart):
            raise Refused(Failed(ErrorCode.SESSION_EXPIRED), region)
        return outcome.value

    def _read_rest(
        self, region: int, part: Part, applied: AppliedPart
    ) -> CommitProcedure[BranchResult]:
        result = decode_result(encode(part.transaction), applied.result)
        reads = follow_up(part.transaction, result)
        value = None
        while True:
            try:
                command = reads.send(value)
            except StopIteration as stop:
                complete: BranchResult = stop.value
                return complete
            value = (yield from self._ask({region: command}))[region].value

    def _await_turns(self, commands: dict[int, Command]) -> CommitProcedure[dict[int, Outcome]]:
        """Send commands in parallel, and repeat each while its keys are locked."""
        outcomes: dict[int, Outcome] = {}
        while True:
            outcomes |= yield from self._send(commands)
            ahead = {region: count for region in commands if (count := _ahead(outcomes[region]))}
            pause_s = min(TURN_S * min(ahead.values(), default=0), PAUSE_S_MAX)
            if any(n not in ahead and not isinstance(each, Ok) for n, each in outcomes.items()):
                return {n: each for n, each in outcomes.items() if n not in ahead}  # it has failed
            if not (ahead and (yield from self._pause(pause_s))):
                return outcomes
            commands = {region: commands[region] for region in ahead}

    def _ask(self, commands: dict[int, Command]) -> CommitProcedure[dict[int, Ok]]:
        """Send commands in parallel, and raise `Refused` unless all succeed."""
        return _successes((yield from self._send(commands)))

    def _send(self, commands: dict[int, Command]) -> CommitProcedure[dict[int, Outcome]]:
        sends = [Send(region, command, self._deadline) for region, command in commands.items()]
        started = self._context.now
        outcomes: list[Outcome] = (yield sends) if sends else []
        if any(type(command) in (Prepare, Decide) for command in commands.values()):
            _, previous_s = self._commits_s
            self._commits_s = previous_s, self._context.now - started
        for (region, command, _), outcome in zip(sends, outcomes, strict=True):
            is_queued = _ahead(outcome) > 0
            is_prepared = (
                isinstance(outcome, Ok)
                and type(command) is Prepare
                and _vote_in(outcome).failing == command.failing
            )
            self._is_contended |= is_queued
            if is_queued or is_prepared:
                self._to_release[region] = None
            elif isinstance(outcome, Unknown) and type(command) is Prepare:
                yield Send(region, Finish(self._id, 0), self._context.now + FINISH_S)
        return dict(zip(commands, outcomes, strict=True))

    def _pause(self, seconds: float) -> CommitProcedure[bool]:
        """Sleep for at least half of `seconds`. Return False at once if no retry could follow."""
        seconds *= self._context.random.uniform(0.5, 1)
        until = min(self._retry_until, self._deadline - RESERVE_COMMITS * min(self._commits_s))
        if self._context.now + seconds >= until:
            return False
        yield seconds
        return True


def _vote_in(outcome: Ok) -> Vote:
    assert isinstance(outcome.value, Vote)
    return outcome.value


def _ahead(outcome: Outcome) -> int:
    """Return how many requests are ahead of one whose keys are locked, or 0 for other outcomes."""
    return outcome.limit if isinstance(outcome, Failed) and outcome.code is ErrorCode.LOCKED else 0


def _successes(outcomes: dict[int, Outcome]) -> dict[int, Ok]:
    results = {}
    for region, outcome in outcomes.items():
        if not isinstance(outcome, Ok):
            raise Refused(outcome, region)
        results[region] = outcome
    return results


def sleep(seconds: float) -> CommitProcedure[None]:
    """Wait, as a task of its own."""
    yield seconds


def find_sharded(spaces: list[bytes], deadline: float) -> CommitProcedure[list[bytes]]:
    """Return those of the spaces that the system region reports to be sharded."""
    listings = [ListRegions(Name(space), after=INTEGER_MAX) for space in spaces]
    outcomes = yield [Send(SYSTEM_REGION, listing, deadline) for listing in listings]
    pages: list[CatalogPage] = [outcome.value for outcome in outcomes if isinstance(outcome, Ok)]
    return [space.name for page in pages for space in page.spaces]
