"""The buffer through which the clerk passes a watch's events to the application."""

from collections import deque
from collections.abc import Callable
from typing import Any

from msgspec import Struct

from ...messages.client import Change

CREDIT_BYTES = 1_048_576
"""A server stops sending a watch's events once this many bytes of them are unconsumed."""


class Batch(Struct):
    """Changes that arrived together. All watches that they match share this object."""

    changes: list[Change]
    size: int  # the credit that they use
    events: list[Any] | None = None  # the same changes, once a watch has converted them
    encoded: list[Any] | None = None  # the same changes, once a gateway has serialized them


class Stream:
    """The events of one key range in one region, from their arrival until they are consumed.

    The clerk and the application may run on different threads. The clerk calls only `deliver`, and
    no attribute is assigned by both.

    Args:
        after: The revision that the stream starts after.
        offset: How many changes of the following revision it skips.
        notify: Called after each delivery, with whether the application is waiting for it.

    Attributes:
        position: The revision and offset up to which all events have arrived.
        batches: What has not been taken yet, each with the last revision that it completes.
        wanted_revision: The revision at which the application wants to be notified, or 0.
    """

    def __init__(
        self, after: int, offset: int = 0, notify: Callable[[bool], object] = bool
    ) -> None:
        self.position = after, offset
        self.received_bytes = self.consumed_bytes = self.wanted_revision = 0
        self._notify = notify
        self.batches: deque[tuple[Batch, int]] = deque()
        self._resumed_at = (0, 0)  # the consumed bytes and wanted revision that the clerk knows of

    def deliver(self, batch: Batch, revision: int, offset: int) -> None:
        """Append the changes up to a position."""
        _, was_mid_revision = self.position
        if has_news := batch.changes or was_mid_revision:
            self.batches.append((batch, revision))
            self.received_bytes += batch.size
        self.position = revision, offset
        self._notify(bool(has_news or self.wanted_revision))

    def take(self) -> tuple[Batch, int]:
        """Remove the first of `batches`, and count it as consumed."""
        batch, revision = self.batches.popleft()
        self.consumed_bytes += batch.size
        return batch, revision

    def needs_resume(self, wanted_revision: int) -> bool:
        """Set the wanted revision, and return whether the clerk must now contact the server."""
        self.wanted_revision = wanted_revision
        consumed, wanted = self._resumed_at
        if self.consumed_bytes - consumed < CREDIT_BYTES // 2 and wanted_revision in (0, wanted):
            return False
        self._resumed_at = self.consumed_bytes, wanted_revision
        return True
