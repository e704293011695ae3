"""The atomic counter command."""

from typing import NamedTuple

from ...messages.codec import INTEGER_MAX
from ...messages.errors import ErrorCode
from .command import Key, Rejected, Signed, SpaceName, Txn, expiry_after
from .spec import Kind, Scope, declare

DIGITS_MAX = 19
"""The most decimal digits in a signed 64-bit integer."""


@declare(4, Kind.WRITE, Scope.KEY, adds_data=True, also_reads=True)
class Increment(NamedTuple):
    """Add to a decimal integer value and return the sum.

    A missing key counts as 0. An existing key keeps its lease or TTL.
    """

    key: Key
    amount: Signed
    ttl_ms: int = 0  # applies only if the key is created
    space: SpaceName = None

    def apply(self, txn: Txn) -> int:
        keys = txn.keys(self.space)
        record = keys.record(self.key)
        value = record.value if record else b"0"
        digits = value.removeprefix(b"-")
        if len(digits) > DIGITS_MAX or not digits.isdigit():
            raise Rejected(ErrorCode.NOT_A_NUMBER)
        total = int(value) + self.amount
        if abs(total) > INTEGER_MAX:
            raise Rejected(ErrorCode.NOT_A_NUMBER)
        keys.put(
            self.key, b"%d" % total, record.expiry if record else expiry_after(txn, self.ttl_ms)
        )
        return total
