"""Count: add to the number that a value is."""

from typing import NamedTuple

from ...messages.client import ErrorCode
from ...messages.codec import INTEGER_MAX
from .command import Amount, Key, Keys, Rejected, Request, Text, key_of

DIGITS_MAX = 19
"""Of a number of 64 bits."""


class Increment(NamedTuple):
    """The value is a number in decimal digits, so everybody can read it; a missing key is 0.

    The key stays attached to its lease.
    """

    key: Key
    amount: Amount

    def apply(self, keys: Keys) -> int:
        """Add to it; the sum."""
        record = keys.record(self.key)
        value, lease = (b"0", 0) if record is None else (record.value, record.lease)
        digits = value.removeprefix(b"-")
        if len(digits) > DIGITS_MAX or not digits.isdigit():
            raise Rejected(ErrorCode.NOT_A_NUMBER, 0)
        total = int(value) + self.amount
        if abs(total) > INTEGER_MAX:
            raise Rejected(ErrorCode.NOT_A_NUMBER, 0)
        keys.put(self.key, b"%d" % total, lease)
        return total


def increment(key: Text, amount: int = 1, timeout: float | None = None) -> Request[int]:
    """Add to a number in decimal digits, a missing key being 0; returns the sum."""
    return Request(Increment(key_of(key), Amount(amount)), timeout)
