"""Serves an administrator's request to defragment this node's files."""

from collections.abc import Mapping
from typing import NamedTuple

from ...messages.client import DefragmentRequest, DefragmentResponse
from ...messages.errors import ErrorCode
from ...messages.local import Defragment, Defragmented, FlushReason
from ...messages.peer import SYSTEM_REGION
from ..region.region import Region
from ..region.shared import Outbox
from ..timers import Timers
from .flush import FlushPolicy

WAITING_MAX = 128

POLL_MS = 100


class _Caller(NamedTuple):
    client: bytes
    request_id: int


class DefragmentService:
    """Defragments in rounds, each of which answers the requests that arrived before it began.

    A round first flushes each region, because a client usually has just compacted the history, and
    only flushes delete it from disk. The StateWriter and the LogWriter then copy their files.
    """

    def __init__(
        self, regions: Mapping[int, Region], outbox: Outbox, timers: Timers, flushes: FlushPolicy
    ) -> None:
        self._outbox = outbox
        self._timers = timers
        self._regions = regions
        self._flush_policy = flushes
        self._waiting: list[_Caller] = []
        self._current: list[_Caller] = []
        self._unflushed: dict[Region, int] = {}  # the log index that each region has to flush

    def on_request(self, client: bytes, request: DefragmentRequest) -> None:
        """Queue an administrator's request for the next round, or refuse it."""
        if len(self._waiting) >= WAITING_MAX:
            system = self._regions[SYSTEM_REGION].replica
            system.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
        else:
            self._waiting.append(_Caller(client, request.request_id))
            # The delay lets this node apply a compaction that the leader has just acknowledged.
            self._timers.call_within(POLL_MS, self._start_round)

    def on_defragmented(self, message: Defragmented) -> None:
        """Answer the requests of the round that has ended."""
        for client, request_id in self._current:
            response = DefragmentResponse(request_id, message.error)
            self._outbox.replies.append((client, response))
        self._current = []
        self._timers.call_within(POLL_MS, self._start_round)

    def _start_round(self) -> None:
        if self._current or not self._waiting:
            return
        self._current = self._waiting
        self._waiting = []
        self._unflushed = {each: each.machine.applied_index for each in self._regions.values()}
        self._flush()

    def _flush(self) -> None:
        for region, index in list(self._unflushed.items()):
            is_running = self._regions.get(region.id) is region
            # After a flush has found the disk full, waiting for another one may not help.
            can_flush = is_running and not self._flush_policy.has_failed(region.id)
            if can_flush and region.flushes.is_behind(index):
                region.request_flush(FlushReason.DEFRAGMENT)
            else:
                del self._unflushed[region]
        if self._unflushed:
            self._timers.call_within(POLL_MS, self._flush)
        else:
            self._outbox.to_state_writer.append(Defragment())
