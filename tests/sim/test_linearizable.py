"""Tests the linearizability checker on valid and invalid histories."""

from itertools import permutations
from random import Random
from typing import NamedTuple

import pytest

from kvorum.kv.commands.command import Key, Keys, Value
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Append, Put
from kvorum.sim.invariants.linearizable import NEVER, ObservedOperation, Verdict, check

KEY = Key(b"k")


def put(called, returned, value):
    return ObservedOperation(called, returned, Put(KEY, Value(value)))


def append(called, returned, value):
    return ObservedOperation(called, returned, Append(KEY, Value(value)))


class Remove(NamedTuple):
    """A write with a result: whether the key existed."""

    key: Key

    def apply(self, keys: Keys) -> bool:
        existed = keys.get(self.key) is not None
        keys.delete(self.key)
        return existed


def remove(called, returned, result):
    return ObservedOperation(called, returned, Remove(KEY), result)


def get(called, returned, value):
    return ObservedOperation(called, returned, Get(KEY), value)


LINEARIZABLE = {
    "empty history": [],
    "sequential": [put(0, 1, b"a"), get(2, 3, b"a"), append(4, 5, b"b"), get(6, 7, b"ab")],
    "concurrent read sees the old value": [put(0, 9, b"a"), get(1, 2, None)],
    "concurrent read sees the new value": [put(0, 9, b"a"), get(1, 2, b"a")],
    "unknown write took effect late": [put(0, NEVER, b"a"), get(1, 2, None), get(3, 4, b"a")],
    "unknown write never took effect": [put(0, NEVER, b"a"), get(5, 6, None)],
    "concurrent appends in either order": [
        append(0, 5, b"x"),
        append(0, 5, b"y"),
        get(6, 7, b"yx"),
    ],
    "one of two concurrent removals succeeds": [
        put(0, 1, b"a"),
        remove(2, 5, False),
        remove(2, 5, True),
        get(6, 7, None),
    ],
    "failed read is ignored": [put(0, 1, b"a"), get(2, NEVER, b"what")],
}

NOT_LINEARIZABLE = {
    "a read of a value never written": [get(0, 1, b"a")],
    "a stale read": [put(0, 1, b"a"), put(2, 3, b"b"), get(4, 5, b"a")],
    "a missing value read as the empty one": [get(0, 1, b"")],
    "an empty value read as a missing one": [put(0, 1, b""), get(2, 3, None)],
    "a lost write": [put(0, 1, b"a"), get(2, 3, None)],
    "a write seen and then unseen": [put(0, 9, b"a"), get(1, 2, b"a"), get(3, 4, None)],
    "an append executed twice": [append(0, 1, b"x"), get(2, 3, b"xx")],
    "an unknown append executed twice": [append(0, NEVER, b"x"), get(2, 3, b"xx")],
    "two readers disagree about the order": [
        append(0, 9, b"x"),
        append(0, 9, b"y"),
        get(1, 2, b"xy"),
        get(10, 11, b"yx"),
    ],
    "two removals of one value": [put(0, 1, b"a"), remove(2, 5, True), remove(2, 5, True)],
    "a removed value is read": [put(0, 9, b"a"), remove(3, 4, True), get(5, 6, b"a")],
    "a write before its call": [get(0, 1, b"a"), put(2, 3, b"a")],
}


@pytest.mark.parametrize("name", LINEARIZABLE)
def test_linearizable_history_is_accepted(name):
    assert check(LINEARIZABLE[name]).verdict is Verdict.LINEARIZABLE


@pytest.mark.parametrize("name", NOT_LINEARIZABLE)
def test_violation_names_the_key_and_the_stuck_operations(name):
    finding = check(NOT_LINEARIZABLE[name])

    assert finding.verdict is Verdict.NOT_LINEARIZABLE
    assert finding.key == KEY
    assert finding.stuck


def test_keys_are_checked_independently():
    other = [
        operation._replace(command=operation.command._replace(key=b"other"))
        for operation in NOT_LINEARIZABLE["a stale read"]
    ]

    finding = check([*LINEARIZABLE["sequential"], *other])

    assert finding.key == b"other"


def test_search_gives_up_at_the_state_limit():
    """Thirty concurrent, identical appends have too many orders to try."""
    history = [append(0, 99, b"a")] * 30 + [get(100, 101, b"a" * 30 + b"b")]

    assert check(history, states_max=1_000).verdict is Verdict.UNDECIDED


@pytest.mark.parametrize("seed", range(300))
def test_search_agrees_with_brute_force(seed):
    history = random_history(Random(seed))

    assert (check(history).verdict is Verdict.LINEARIZABLE) == brute_force(history)


@pytest.mark.exhaustive
def test_long_history_is_checked_quickly():
    """Check 2,000 operations on a register, with about ten overlapping at any time."""
    random = Random(4)
    value, history = None, []
    for now in range(2_000):
        called, returned = now - random.uniform(0, 5), now + random.uniform(0, 5)
        make = random.choice([put, get])
        value = b"%d" % now if make is put else value
        history.append(make(called, returned, value))

    assert check(history).verdict is Verdict.LINEARIZABLE


RESULTS = {
    put: [b"a", b"b"],
    append: [b"a", b"b"],
    remove: [True, False],
    get: [None, b"", b"a", b"b", b"ab"],
}
"""The values to write, or the results to return, for each kind of operation."""


def random_history(random):
    """Return up to six randomly overlapping operations, some with unknown outcomes."""
    history = []
    for _ in range(random.randint(1, 6)):
        called = random.uniform(0, 6)
        returned = called + random.uniform(0.1, 4)
        make = random.choice(list(RESULTS))
        if make is not get and random.random() < 0.2:
            returned = NEVER
        history.append(make(called, returned, random.choice(RESULTS[make])))
    return history


def brute_force(history):
    """Try every permutation, with every subset of the unknown operations."""
    unknown = [operation for operation in history if operation.returned == NEVER]
    completed = [operation for operation in history if operation.returned != NEVER]
    for choice in range(1 << len(unknown)):
        chosen = [operation for bit, operation in enumerate(unknown) if choice >> bit & 1]
        if any(is_valid_order(order) for order in permutations(completed + chosen)):
            return True
    return False


def is_valid_order(order):
    """Return whether this order respects real time and reproduces every result."""
    value: bytes | None = None
    for index, operation in enumerate(order):
        if any(later.returned < operation.called for later in order[index + 1 :]):
            return False
        command = operation.command
        if isinstance(command, Get) and operation.result != value:
            return False
        if isinstance(command, Put):
            value = command.value
        elif isinstance(command, Append):
            value = (value or b"") + command.value
        elif isinstance(command, Remove):
            if operation.returned != NEVER and operation.result != (value is not None):
                return False
            value = None
    return True
