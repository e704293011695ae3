"""The rule by which clients share anything that a node holds for them (decision 0054).

An *account* is a user or, without authentication, a connection. It may hold at most as much of a
resource as it leaves free. One account thus gets half, the next half of the rest, and so on.
"""

from collections.abc import Hashable


def is_within_share(held: int, total: int, amount: int, capacity: int) -> bool:
    """Return whether an account may add `amount` to what it has `held`, of a `total` in use."""
    return held + amount <= capacity - total - amount


def watch_bytes(start: bytes, end: bytes) -> int:
    """Return the approximate memory of a watch, whose keys are also copied into an index."""
    return 1_024 + 2 * (len(start) + len(end))


def user_account(name: bytes) -> bytes:
    """Return a user's account, which differs from that of any connection."""
    return b"user " + name


class Shares:
    """Tracks how much of one resource each account holds."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.total = 0
        self._held: dict[Hashable, int] = {}

    def allows(self, account: Hashable, amount: int) -> bool:
        """Return whether an account may take `amount` more."""
        return is_within_share(self._held.get(account, 0), self.total, amount, self.capacity)

    def add(self, account: Hashable, amount: int) -> None:
        """Charge an account. A negative `amount` releases."""
        self.total += amount
        if held := self._held.pop(account, 0) + amount:
            self._held[account] = held
