"""The reads that the queue, the scheduler and their monitoring share."""

from typing import Any

from ..client.clerk import AsyncClerk
from ..client.recipes.common import together
from ..kv.clerk import op
from ..kv.clerk.op import Request


async def read_together(clerk: AsyncClerk[Any], *reads: Request[Any]) -> tuple[int, list[Any]]:
    """Return the current revision, and the results of several reads at that revision."""
    revision, transaction = await clerk.call(together(*reads))
    return revision, transaction.results


async def read_clock(clerk: AsyncClerk[Any], key: bytes) -> tuple[int, int]:
    """Return the revision and the wall clock of the region that holds a key."""
    revision, (now_ms, _) = await read_together(clerk, op.wall_clock(), op.contains(key))
    return revision, now_ms
