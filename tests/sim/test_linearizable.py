"""The checker of histories: it finds what cannot have happened, and accepts what can."""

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
    """One put of KEY."""
    return ObservedOperation(called, returned, Put(KEY, Value(value)))


def append(called, returned, value):
    """One append of KEY."""
    return ObservedOperation(called, returned, Append(KEY, Value(value)))


class Remove(NamedTuple):
    """A write that has something to return: whether there was a value."""

    key: Key

    def apply(self, keys: Keys) -> bool:
        """Let there be none."""
        was_there = keys.get(self.key) is not None
        keys.delete(self.key)
        return was_there


def remove(called, returned, result):
    """One removal of KEY."""
    return ObservedOperation(called, returned, Remove(KEY), result)


def get(called, returned, value):
    """One get of KEY; None: it had no value."""
    return ObservedOperation(called, returned, Get(KEY), value)


GOOD = {
    "nothing happened": [],
    "one after the other": [put(0, 1, b"a"), get(2, 3, b"a"), append(4, 5, b"b"), get(6, 7, b"ab")],
    "a read beside a write sees the old": [put(0, 9, b"a"), get(1, 2, None)],
    "a read beside a write sees the new": [put(0, 9, b"a"), get(1, 2, b"a")],
    "an unanswered write happened late": [put(0, NEVER, b"a"), get(1, 2, None), get(3, 4, b"a")],
    "an unanswered write never happened": [put(0, NEVER, b"a"), get(5, 6, None)],
    "appends beside each other in any order": [
        append(0, 5, b"x"),
        append(0, 5, b"y"),
        get(6, 7, b"yx"),
    ],
    "of two removals beside each other one finds it": [
        put(0, 1, b"a"),
        remove(2, 5, False),
        remove(2, 5, True),
        get(6, 7, None),
    ],
    "an unanswered read says nothing": [put(0, 1, b"a"), get(2, NEVER, b"what")],
}

BAD = {
    "a read of what nobody wrote": [get(0, 1, b"a")],
    "a stale read": [put(0, 1, b"a"), put(2, 3, b"b"), get(4, 5, b"a")],
    "a missing value read as the empty one": [get(0, 1, b"")],
    "an empty value read as a missing one": [put(0, 1, b""), get(2, 3, None)],
    "a lost write": [put(0, 1, b"a"), get(2, 3, None)],
    "a write that came and went": [put(0, 9, b"a"), get(1, 2, b"a"), get(3, 4, None)],
    "an append executed twice": [append(0, 1, b"x"), get(2, 3, b"xx")],
    "an unanswered append executed twice": [append(0, NEVER, b"x"), get(2, 3, b"xx")],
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


@pytest.mark.parametrize("name", GOOD)
def test_what_can_have_happened_is_accepted(name):
    """An order exists in which each operation lies between its call and its return."""
    assert check(GOOD[name]).verdict is Verdict.LINEARIZABLE


@pytest.mark.parametrize("name", BAD)
def test_what_cannot_have_happened_is_found(name):
    """No order exists, and the finding names the key and what it is stuck at."""
    finding = check(BAD[name])

    assert finding.verdict is Verdict.NOT_LINEARIZABLE
    assert finding.key == KEY
    assert finding.stuck


def test_keys_do_not_touch_each_other():
    """A bad key is found among good ones."""
    other = [
        found._replace(command=found.command._replace(key=b"other"))
        for found in BAD["a stale read"]
    ]

    finding = check([*GOOD["one after the other"], *other])

    assert finding.key == b"other"


def test_a_search_without_end_is_given_up():
    """Beside each other, thirty appends of one value have more orders than anybody can try."""
    history = [append(0, 99, b"a")] * 30 + [get(100, 101, b"a" * 30 + b"b")]

    assert check(history, states_max=1_000).verdict is Verdict.UNDECIDED


@pytest.mark.parametrize("seed", range(300))
def test_the_search_agrees_with_trying_every_order(seed):
    """Against brute force, on small histories of all kinds."""
    history = drawn(Random(seed))

    assert (check(history).verdict is Verdict.LINEARIZABLE) == has_an_order(history)


def test_a_long_history_is_checked_quickly():
    """Two thousand operations of a real register, some ten beside each other at any time."""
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
"""What may be drawn for each kind: a value to write, or what was returned."""


def drawn(random):
    """Up to six operations that overlap at random, some of them without an answer."""
    history = []
    for _ in range(random.randint(1, 6)):
        called = random.uniform(0, 6)
        returned = called + random.uniform(0.1, 4)
        make = random.choice(list(RESULTS))
        if make is not get and random.random() < 0.2:
            returned = NEVER
        history.append(make(called, returned, random.choice(RESULTS[make])))
    return history


def has_an_order(history):
    """Try every order of every choice of the unanswered."""
    open_ended = [found for found in history if found.returned == NEVER]
    answered = [found for found in history if found.returned != NEVER]
    for choice in range(1 << len(open_ended)):
        chosen = [found for at, found in enumerate(open_ended) if choice >> at & 1]
        if any(explains(order) for order in permutations(answered + chosen)):
            return True
    return False


def explains(order):
    """Whether this order keeps to the times, and everything returned what it must."""
    value: bytes | None = None
    for place, operation in enumerate(order):
        if any(later.returned < operation.called for later in order[place + 1 :]):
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
