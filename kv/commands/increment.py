"""The atomic counter command."""

from typing import NamedTuple

from ...messages.codec import INTEGER_MAX
from ...messages.errors import ErrorCode
from .command import Key, Rejected, Signed, SpaceName, Txn

DIGITS_MAX = 19
"""The most decimal digits in a signed 64-bit integer."""


class Increment(NamedTuple):
    """Add to a decimal integer value and return the sum.

    A missing key counts as 0. The key stays attached to its lease.
    """

    key: Key
    amount: Signed
    space: SpaceName = None

    def apply(self, txn: Txn) -> int:
        keys = txn.keys(self.space)
        record = keys.record(self.key)
        value, lease = (b"0", 0) if record is None else (record.value, record.lease)
        digits = value.removeprefix(b"-")
        if len(digits) > DIGITS_MAX or not digits.isdigit():
            raise Rejected(ErrorCode.NOT_A_NUMBER)
        total = int(value) + self.amount
        if abs(total) > INTEGER_MAX:
            raise Rejected(ErrorCode.NOT_A_NUMBER)
        keys.put(self.key, b"%d" % total, lease)
        return total
