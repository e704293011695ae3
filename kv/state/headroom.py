"""What a full store still accepts, so that it can be emptied (decision 0094).

A write may replace data that it deletes. Beyond that it can only *borrow*, for a lease or a key of
a lease, and the loan ends with that lease or key. So the data of a full region never grows by more
than `HEADROOM_BYTES`.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from ...messages.access import OPERATOR
from . import index

HEADROOM_BYTES = 2 * 2**20

LEASE_BYTES_MAX = 16_384
"""How much one lease and its keys may borrow."""

SESSION_SHARE = 16
"""A session may hold 1/16 of the remaining headroom, so that it always leaves some to others."""

OVERHEAD_BYTES = 256
"""What a loan costs in addition to the bytes of its key and value."""

BRIEF_TTL_MS = 60_000
"""Leases with a longer TTL get only half of the headroom, unless the write also deletes a key."""

CLAIM_BYTES_MAX = 1_024
"""A lock or a claim needs at most this much. Leases that borrow more also get only half."""

LeasedRows = Mapping[bytes, int | None]
"""The size of each lease and leased key that a write stored, by index row, or None if deleted."""

_EVERYONE = "all"


class Loan(NamedTuple):
    """The headroom that one lease, or one key of a lease, has taken."""

    size: int
    lease: int
    session: int
    user: bytes | None

    @property
    def accounts(self) -> tuple[object, ...]:
        """Everything that the loan counts against."""
        return _EVERYONE, ("lease", self.lease), ("session", self.session), ("user", self.user)


class Need(NamedTuple):
    """What a write has to borrow."""

    loans: dict[bytes, Loan]  # by index row
    covers_growth: bool  # False if the write also adds data that no loan can cover


class Headroom:
    """The replicated record of a region's loans.

    Attributes:
        loans: The loans, by the key of the index row that lists the lease or attaches the key.
        is_used: Whether, since the last NOSPACE alarm ended, a lease was granted that may use the
            headroom, or a write was let past an alarm.
    """

    def __init__(self, dump: tuple[Any, ...] = ()) -> None:
        self.is_used, loans = dump or (False, ())
        self.loans: dict[bytes, Loan] = {}
        self._owed = Counter[object]()
        self.update((), {row: Loan(*fields) for row, fields in loans})

    def dump(self) -> tuple[Any, ...]:
        """Return the state as plain values, which the constructor accepts."""
        return (self.is_used, tuple(self.loans.items())) if self.is_used or self.loans else ()

    def on_used(self) -> None:
        """Record that the region has clients that can use the headroom."""
        self.is_used = True

    def on_disarmed(self) -> None:
        """Record that no NOSPACE alarm is active."""
        self.is_used = False

    def need_of(self, growth: int, rows: LeasedRows, session: int, user: bytes | None) -> Need:
        """Return the loans for a write that has added `growth` bytes of keys and values.

        A lease always needs a loan. Its keys need one only if the write has not deleted as much.
        """
        lease_loans: dict[bytes, Loan] = {}
        key_loans: dict[bytes, Loan] = {}
        for row, size in rows.items():
            is_key = index.space_in(row) is not None
            if is_key and row in self.loans:
                # Deleting or replacing borrowed bytes must not make room for permanent ones.
                growth += self.loans[row].size
            if size is not None:
                loans = key_loans if is_key else lease_loans
                loans[row] = Loan(size, index.number_in(row), session, user)
        if growth <= 0:
            return Need(lease_loans, covers_growth=True)
        leased_bytes = sum(loan.size for loan in key_loans.values())
        return Need(lease_loans | key_loans, covers_growth=growth <= leased_bytes)

    def allows(self, ended: Iterable[bytes], new: Mapping[bytes, Loan], *, is_brief: bool) -> bool:
        """Return whether a write may end the loans of the rows `ended`, and take `new` ones."""
        repaid = [self.loans[row] for row in ended if row in self.loans]
        added = _costs(new.values())
        added.subtract(_costs(repaid))

        def owed_afterwards(account: object) -> int:
            return self._owed[account] + added[account]

        for loan in new.values():
            everyone, lease, session, user = loan.accounts
            is_claim = is_brief and owed_afterwards(lease) <= CLAIM_BYTES_MAX
            capacity = HEADROOM_BYTES if is_claim else HEADROOM_BYTES // 2
            left = capacity - owed_afterwards(everyone)
            limits = {lease: LEASE_BYTES_MAX, session: left // SESSION_SHARE}
            if loan.user not in (None, OPERATOR):
                limits[user] = left
            for account, limit in limits.items():
                if added[account] > 0 and owed_afterwards(account) > limit:
                    return False
        return True

    def update(self, ended: Iterable[bytes], new: Mapping[bytes, Loan]) -> None:
        """End the loans of the rows `ended`, if they have any, and record `new` ones."""
        repaid = [self.loans.pop(row) for row in ended if row in self.loans]
        for account, cost in _costs(repaid).items():
            self._owed[account] -= cost
            if not self._owed[account]:
                del self._owed[account]
        self.loans.update(new)
        self._owed.update(_costs(new.values()))


def _costs(loans: Iterable[Loan]) -> Counter[object]:
    costs = Counter[object]()
    for loan in loans:
        for account in loan.accounts:
            costs[account] += loan.size + OVERHEAD_BYTES
    return costs
