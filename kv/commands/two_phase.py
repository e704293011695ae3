"""The commands of a transaction across regions.

docs/internals/transactions.md describes the protocol.

A *part* is what one region does for such a transaction. The clerk has already chosen the branch, so
a part runs its `then` commands if exactly the compares at the indexes `failing` are false. Its
`otherwise` commands never run, but the user needs permission for them.
"""

from typing import Any, NamedTuple, NewType

from .command import Sliced
from .internal import InternalTxn, InternalView
from .spec import Cost, Fields, Kind, Scope, always, declare
from .transaction import Transaction

RegionIds = NewType("RegionIds", tuple[int, ...])
"""A list that may be longer than others, because a backup involves all regions."""

REVOCABLE = 0
"""The epoch of a `Prepare` whose lock may end without its decider. No region has this epoch.

The leader sets it for a user who can write nothing, and whose transaction can simply start again.
"""


class Vote(NamedTuple):
    """A region's response to its part."""

    failing: tuple[int, ...]  # the compares that are false; nothing happened unless as expected
    rejection: tuple[int, int] | None = None  # of Prepare: the error with which the part would fail
    result: Any = None  # of Decide: the part's result; of Prepare: True if the lock is revocable


@declare(
    70,
    Kind.WRITE,
    Scope.NESTED,
    cost=Cost.HEAVY,
    is_nestable=False,
    is_two_phase=True,
    decode_result=Vote._make,
)
class Prepare(NamedTuple):
    """Lock a part's keys until its transaction is decided, and return a `Vote`."""

    transaction: int
    decider: int
    epoch: int  # the decider's
    failing: tuple[int, ...]
    part: Transaction

    def apply(self, txn: InternalTxn) -> Sliced[Vote]:
        return txn.machine.transactions.prepare(self, txn)


@declare(
    71,
    Kind.WRITE,
    Scope.NESTED,
    cost=Cost.HEAVY,
    is_nestable=False,
    is_two_phase=True,
    decode_result=Vote._make,
)
class Decide(NamedTuple):
    """Apply a part and record that the transaction has committed. Returns a `Vote`.

    Nothing is recorded if there are no `participants`.
    """

    transaction: int
    participants: RegionIds
    epoch: int  # 0 if the transaction holds no locks
    failing: tuple[int, ...]
    part: Transaction

    def apply(self, txn: InternalTxn) -> Sliced[Vote]:
        return txn.machine.transactions.decide(self, txn)


class AppliedPart(NamedTuple):
    """The result of a part that a region has applied."""

    result: Fields  # decoding it takes the part, which `Finish` does not carry
    revision: int


@declare(
    72,
    Kind.WRITE,
    Scope.REGION,
    cost=Cost.LARGE_RESULT,
    on_full_disk=True,
    runs_while_paused=True,
    is_nestable=False,
    is_two_phase=True,
    decode_result=AppliedPart._make,
)
class Finish(NamedTuple):
    """Apply or discard a prepared part, and unlock its keys.

    Returns an `AppliedPart`, or False if this command applied nothing.
    """

    transaction: int
    is_committed: int

    def apply(self, txn: InternalTxn) -> Sliced[AppliedPart | bool]:
        return txn.machine.transactions.finish(self, txn)


@declare(
    73,
    Kind.WRITE,
    Scope.CLUSTER,
    on_full_disk=True,
    needs_admin=True,
    is_internal=always,
    is_nestable=False,
    is_two_phase=True,
)
class HandleNotice(NamedTuple):
    """Apply a `Notice` from another region. Only a region's leader proposes this command."""

    kind: int
    transaction: int
    source: int
    epoch: int

    def apply(self, txn: InternalTxn) -> Sliced[None]:
        txn.admin()
        return txn.machine.transactions.on_notice(self, txn)


@declare(
    74,
    Kind.READ,
    Scope.REGION,
    reads_live_state=True,
    on_full_disk=True,
    is_nestable=False,
    is_two_phase=True,
)
class GetEpoch(NamedTuple):
    """Return the epoch that a transaction must name for this region to decide it."""

    def apply(self, view: InternalView) -> int:
        return view.machine.transactions.epoch


@declare(
    75,
    Kind.READ,
    Scope.REGION,
    reads_live_state=True,
    on_full_disk=True,
    is_nestable=False,
    is_two_phase=True,
    decode_result=AppliedPart._make,
)
class GetFinished(NamedTuple):
    """Return what `Finish` would have, for a part that was applied without its clerk, or None."""

    transaction: int

    def apply(self, view: InternalView) -> Any:  # noqa: ANN401 - any transaction's result
        return view.machine.transactions.result_of(self.transaction)
