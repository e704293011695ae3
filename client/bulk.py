"""The client of imports, exports, backups and restores."""

from functools import partial

from ..actors.clerk.bulk import NOTICE_S, STALL_S, BulkActor, OnWait
from ..actors.clerk.connections import Target
from ._sync.clerk import Clerk
from .target import TIMEOUT_S

__all__ = ["NOTICE_S", "STALL_S", "BulkClerk", "OnWait"]


class BulkClerk(Clerk[bytes]):
    """A clerk whose requests keep waiting until none of them has succeeded for `STALL_S` seconds.

    The caller needs no retries of its own. Those of the clerk apply each write once and in order,
    and repeat a read at the same revision. All pending requests time out together, so a later write
    is never applied in the place of one that has timed out.

    Args:
        target: The cluster.
        on_wait: Told when the requests have been waiting for several seconds.
        timeout: How long to wait for the first connection, so that a wrong address fails quickly.
            If it is longer than `STALL_S`, it also replaces that.
    """

    def __init__(self, target: Target, on_wait: OnWait, timeout: float = TIMEOUT_S) -> None:
        super().__init__(target, timeout=None)
        self._transport.use_actor(partial(BulkActor, connect_s=timeout, on_wait=on_wait))
