"""The Increment command."""

import pytest

from kvorum.kv.clerk.op import increment
from kvorum.kv.commands.command import Rejected
from kvorum.messages.codec import INTEGER_MAX
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill, values_of


def test_increment_stores_decimal_digits_and_starts_at_zero(model):
    assert [do(model, increment("k", amount)) for amount in (5, -7, 1, 0)] == [5, -2, -1, -1]

    assert values_of(model) == {b"k": b"-1"}
    assert do(model, increment("other")) == 1


@pytest.mark.parametrize("value", ["", "x", "-", "1.5", " 1", "1 ", "+1", "--1", "1" * 20, "²"])
def test_value_that_is_not_a_plain_integer_is_rejected(model, value):
    fill(model, {"k": value})

    with pytest.raises(Rejected) as rejected:
        do(model, increment("k"))

    assert rejected.value.code == ErrorCode.NOT_A_NUMBER
    assert values_of(model) == {b"k": value.encode()}


@pytest.mark.parametrize("sign", [1, -1])
def test_overflow_of_64_bits_is_rejected(model, sign):
    fill(model, {"k": str(sign * (INTEGER_MAX - 1))})

    assert do(model, increment("k", sign)) == sign * INTEGER_MAX
    with pytest.raises(Rejected) as rejected:
        do(model, increment("k", sign))

    assert rejected.value.code == ErrorCode.NOT_A_NUMBER
    assert values_of(model) == {b"k": b"%d" % (sign * INTEGER_MAX)}
