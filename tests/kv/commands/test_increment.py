"""kv/commands/increment.py."""

import pytest

from kvorum.kv.client.op import increment
from kvorum.kv.commands.command import Key, Rejected, Signed
from kvorum.kv.commands.increment import Increment
from kvorum.messages.codec import INTEGER_MAX
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill, values_of

GOLDEN = [(Increment(Key(b"k"), Signed(-5)), (4, b"k", -5))]
"""Each operation as it travels; test_definition.py checks it."""


def test_an_increment_adds_to_a_number_that_people_can_read(keys):
    """A missing key is 0; the amount may be negative."""
    assert [do(keys, increment("k", amount)) for amount in (5, -7, 1, 0)] == [5, -2, -1, -1]

    assert values_of(keys) == {b"k": b"-1"}
    assert do(keys, increment("other")) == 1


@pytest.mark.parametrize("value", ["", "x", "-", "1.5", " 1", "1 ", "+1", "--1", "1" * 20, "²"])
def test_what_is_no_number_is_not_incremented(keys, value):
    """The value stays, whatever Python's int would make of it."""
    fill(keys, {"k": value})

    with pytest.raises(Rejected) as rejected:
        do(keys, increment("k"))

    assert rejected.value.code == ErrorCode.NOT_A_NUMBER
    assert values_of(keys) == {b"k": value.encode()}


@pytest.mark.parametrize("sign", [1, -1])
def test_a_sum_has_64_bits(keys, sign):
    """One step further is rejected: clerks in other languages could not hold it."""
    fill(keys, {"k": str(sign * (INTEGER_MAX - 1))})

    assert do(keys, increment("k", sign)) == sign * INTEGER_MAX
    with pytest.raises(Rejected) as rejected:
        do(keys, increment("k", sign))

    assert rejected.value.code == ErrorCode.NOT_A_NUMBER
    assert values_of(keys) == {b"k": b"%d" % (sign * INTEGER_MAX)}
