"""The clerk's side of a transaction across regions, against scripted regions."""

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.kv.auth import Guard
from kvorum.kv.clerk import op
from kvorum.kv.clerk.outcomes import Failed, Ok, Unknown
from kvorum.kv.clerk.sharded.routes import ALL_KEYS, Route
from kvorum.kv.clerk.sharded.two_phase_commit import TwoPhaseCommit, find_sharded
from kvorum.kv.commands import encode
from kvorum.kv.commands.backups import Cut
from kvorum.kv.commands.command import Bound
from kvorum.kv.commands.spans import spans_of
from kvorum.kv.commands.transaction import Transaction
from kvorum.kv.commands.two_phase import (
    AppliedPart,
    Decide,
    Finish,
    GetEpoch,
    GetFinished,
    Prepare,
    Vote,
)
from kvorum.messages.access import WRITE, Permission
from kvorum.messages.errors import ErrorCode


def run(commit, context, respond):
    steps = commit.run()
    step = next(steps)
    try:
        while True:
            if isinstance(step, list):
                step = steps.send([respond(*send) for send in step])
            else:
                context.now += step
                step = next(steps)
    except StopIteration as end:
        return end.value


def test_a_backups_retries_do_not_keep_busy_regions_refusing_it_in_turns():
    context = SimpleNamespace(now=0.0, random=Random(0), contacts={})
    routes = [Route(number, (bytes([number]), bytes([number + 1]))) for number in range(10)]
    refuses_until = {route.region: route.region / 20 for route in routes}
    cut, result = Transaction((), (Cut(Bound(b""), Bound(b"")),), ()), (True, ((),))
    replies = {
        GetEpoch: 1,
        Prepare: Vote(()),
        Decide: Vote((), None, result),
        Finish: AppliedPart(result, 1),
    }

    def respond(region, command, _deadline):
        if type(command) is Prepare:
            if context.now < refuses_until[region]:
                return Failed(ErrorCode.REGION_BUSY)
            refuses_until[region] = context.now + 0.5  # the barrier has turned a writer away
        return Ok(replies[type(command)], 1)

    commit = TwoPhaseCommit(context, cut, {(b"", ALL_KEYS): routes}, deadline=3)

    assert isinstance(run(commit, context, respond), Ok)


@pytest.mark.parametrize("step", [op.get("a"), op.put("a", "")], ids=["read", "write"])
def test_a_transaction_does_not_rely_on_a_compare_whose_lock_may_be_revoked(step):
    context = SimpleNamespace(now=0.0, random=Random(0), contacts={})
    transaction: Any = op.txn([op.exists("z")], [step]).command
    spans = spans_of(encode(transaction))
    routes: Any = {(s.space, s.keys): [Route(s.keys[0][0], s.keys)] for s in spans}
    decided = Ok(Vote((), None, (True, (None,))), 1)
    replies = {GetEpoch: 1, Prepare: Vote((), None, True), Finish: False, GetFinished: None}

    def respond(_region, command, _deadline):
        if type(command) is Decide:
            return decided if command.epoch == 1 else Failed(ErrorCode.CONFLICT)
        return Ok(replies[type(command)], 1)

    commit = TwoPhaseCommit(context, transaction, routes, deadline=3)

    assert run(commit, context, respond) == Failed(ErrorCode.CONFLICT)


@pytest.mark.parametrize("locked", [Prepare, Decide])
def test_a_slow_cluster_is_not_asked_again_when_its_reply_would_come_too_late(locked):
    """After an unknown outcome, the keys would stay locked until the regions settle it."""
    context, finished = SimpleNamespace(now=0.0, random=Random(0), contacts={}), []
    transaction: Any = op.txn(then=[op.put("a", ""), op.put("z", "")]).command
    spans = spans_of(encode(transaction))
    routes: Any = {(s.space, s.keys): [Route(s.keys[0][0], s.keys)] for s in spans}

    def respond(region, command, deadline):
        if type(command) is Finish:
            finished.append(region)
        elif type(command) is not GetEpoch:
            context.now += 4
            if context.now > deadline:
                return Unknown(ErrorCode.UNAVAILABLE)
        replies = {GetEpoch: 1, Prepare: Vote(()), Finish: False}
        return (
            Failed(ErrorCode.LOCKED, 1)
            if type(command) is locked
            else Ok(replies[type(command)], 1)
        )

    commit = TwoPhaseCommit(context, transaction, routes, deadline=30)

    assert run(commit, context, respond) == Failed(ErrorCode.CONFLICT)
    assert ord("z") in finished
    assert context.now > 15


def test_finding_the_sharded_spaces_needs_no_permission_for_other_keys():
    """A denial would appear in the audit log."""
    steps: Any = find_sharded([b"orders"], deadline=1)
    (probe,) = next(steps)

    assert Guard([Permission(WRITE, b"orders", b"a", b"b")]).allows_command(probe.command)
