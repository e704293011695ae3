"""What a leader checks before a Prepare or a Decide enters the log, so that every lock ends."""

from typing import Any, cast

from ....messages.client import Operation
from ....messages.codec import CodecError
from ....messages.errors import ErrorCode
from ....messages.peer import SYSTEM_REGION
from ....messages.regions import RegionCatalog, RegionState
from ...auth import Guard
from ...commands import decode, encode
from ...commands.two_phase import REVOCABLE, Prepare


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


def limit_lock(prepare: Operation, guard: Guard | None) -> Operation:
    """Make the lock of a user who can write nothing revocable."""
    if guard is None or guard.may_write:
        return prepare
    command = cast("Prepare", decode(prepare))
    return encode(command._replace(epoch=REVOCABLE))
