"""What a leader checks before a Prepare or a Decide enters the log.

The checks ensure that every lock ends, and that no account keeps others waiting with new ones.
"""

from typing import Any, cast

from ....messages.access import WRITE
from ....messages.client import Operation
from ....messages.codec import CodecError
from ....messages.errors import ErrorCode
from ....messages.peer import SYSTEM_REGION
from ....messages.regions import RegionCatalog, RegionState
from ...auth import Guard
from ...commands import decode, encode
from ...commands.footprint import Footprint, footprint_of_part
from ...commands.two_phase import REVOCABLE, Prepare
from ..machine import StateMachine


def other_regions_error(
    part: Operation, own_region: int, catalog: RegionCatalog, guard: Guard | None
) -> ErrorCode | None:
    """Check the regions to which a Prepare or a Decide would make this one send notices.

    They must have started, or they might never reply, which would keep keys locked forever. The
    user needs a permission in the space of each, except the system region as a decider.

    Raises:
        CodecError: A participant is repeated, or is the system region.
    """
    command: Any = decode(part)
    if type(command) is Prepare:
        regions = {own_region, command.decider} - {SYSTEM_REGION}
    else:
        regions = set(command.participants) - {SYSTEM_REGION}
        if len(regions) < len(command.participants):
            raise CodecError("the participants must be distinct regions of sharded spaces")
    allowed = {name for name in catalog.spaces if guard is None or guard.has_access_to(name)}
    for region in regions:
        record = catalog.regions.get(region)  # None once the region has been dropped
        is_pending = record is not None and record.state is RegionState.PENDING
        if is_pending or not 0 <= region <= catalog.last_region:
            return ErrorCode.OVERLOADED
        # A dropped region's space is unknown, so a permission in any sharded space will do.
        has_access = record.space in allowed if record else bool(allowed)
        if guard is not None and not has_access:
            return ErrorCode.PERMISSION_DENIED
    return None


def is_lock_forbidden(
    prepare: Operation, account: bytes, guard: Guard | None, machine: StateMachine, now_ms: int
) -> bool:
    """Return whether an account's penalties forbid the lock that a Prepare asks for."""
    transactions = machine.transactions
    must_yield = transactions.penalties.must_yield(account, now_ms)
    is_banned = transactions.penalties.is_banned(account, now_ms)
    if not (must_yield or is_banned):
        return False
    assert machine.shard is not None, "only the regions of sharded spaces have locks"
    lock = footprint_of_part(cast("Prepare", decode(prepare)).part)
    if must_yield and transactions.would_delay_others(account, lock, now_ms):
        return True
    return is_banned and (lock.is_barrier or not _may_write_all(lock, machine.shard.space, guard))


def _may_write_all(lock: Footprint, space: bytes, guard: Guard | None) -> bool:
    # The keys that the lock writes have already passed the check of permissions.
    return guard is None or all(guard.allows(WRITE, space, *keys) for keys in lock.reads)


def limit_lock(prepare: Operation, guard: Guard | None) -> Operation:
    """Make the lock of a user who can write nothing revocable."""
    if guard is None or guard.may_write:
        return prepare
    command = cast("Prepare", decode(prepare))
    return encode(command._replace(epoch=REVOCABLE))
