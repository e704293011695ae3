"""Measures the KVServer's turns, for its metrics."""

import time
from typing import Any

from ...kv.server.server import Server
from ...messages.local import Committed, ProposalRefused, Propose, RoleChanged, ToRaft
from .disk_reads import DiskReadMeter

LocalInput = list[tuple[int, int, list[Any]]]
"""For each frame from another actor: when it arrived, when it was handled, and its messages."""


class TurnMeter:
    """Updates the metrics once a turn's work is done, so that a bug here cannot interrupt it.

    The actor only notes what arrives and when, which saves a call for every message. All times are
    from `time.monotonic_ns`.
    """

    def __init__(self, server: Server, disk_reads: DiskReadMeter) -> None:
        self._server = server
        self._metrics = server.metrics
        self._disk_reads = disk_reads

    def tick(self) -> None:
        """Update the measurements of waiting for the disk."""
        with self._server.containment.around("metrics"):
            self._disk_reads.tick(self._server.disk_queue.waited_ms)

    def end_turn(
        self,
        local_input: LocalInput,
        client_frames: int,
        first_frame_at: int,
        decoded_at: int,
        to_raft: list[ToRaft],
    ) -> None:
        """Record what a turn has received and proposed, and how long it took."""
        metrics = self._metrics
        try:
            for received_at, handled_at, messages in local_input:
                metrics.on_local_message(received_at)
                for message in messages:
                    if type(message) is Committed and message.region == metrics.timed_region:
                        metrics.on_applied(received_at, handled_at)
                    elif type(message) in (ProposalRefused, RoleChanged):
                        metrics.discard_batch(message.region)
            if client_frames:
                metrics.on_frames(client_frames, first_frame_at)
            for message in to_raft:
                if type(message) is Propose:
                    metrics.on_proposed(decoded_at, message.region)
                    break
            self._disk_reads.end_turn()
            server, now = self._server, time.monotonic_ns()
            metrics.on_turn_end(now, server.queued_writes, has_backlog=server.needs_turn)
        except Exception as error:  # noqa: BLE001
            self._server.containment.contain("metrics", error)
