"""A watch for gateways, which forward the events of thousands of watches."""

from asyncio import Future
from collections.abc import Callable

from ..kv.clerk.op import Request
from ..kv.clerk.op.results import WatchResponse
from ..kv.clerk.stream import Batch, Stream
from ..kv.commands.watch import Changes
from .clerk import AsyncClerk


class RawWatch:
    """Passes the changes in the default space to a callback as they arrive.

    Unlike `AsyncWatch`, it needs no task, buffers nothing and does not assemble large revisions.

    Args:
        clerk: The client to watch with.
        request: A `read_changes` request with a starting revision.
        on_update: Called with the new changes, if any, and the revision and offset after them. It
            runs inside the clerk, so it must neither raise nor close the clerk.
        on_error: Called if the watch fails.
    """

    def __init__(
        self,
        clerk: AsyncClerk,
        request: Request[WatchResponse],
        on_update: Callable[[Batch | None, int, int], None],
        on_error: Callable[[BaseException], None],
    ) -> None:
        assert isinstance(request.command, Changes)
        self._on_update, self._on_error = on_update, on_error
        self._is_closed = False
        self._stream = Stream(request.command.after, 0, self._on_delivery)
        transport = clerk._transport  # noqa: SLF001 - not for applications
        self._ended, self._resume = transport.open(request, self._stream)
        self._ended.add_done_callback(self._on_ended)

    def request_progress(self, revision: int) -> None:
        """Ask for an update at `revision` even without changes, unless the watch is past it."""
        reached, _ = self._stream.position
        if self._stream.needs_resume(revision if revision > reached else 0):
            self._ended.get_loop().call_soon(self._resume)

    def close(self) -> None:
        """Stop the watch. Neither callback is called again."""
        self._is_closed = True
        self._ended.cancel()

    def _on_delivery(self, _has_news: object) -> None:
        stream = self._stream
        batch, _ = stream.take() if stream.batches else (None, 0)
        if not self._is_closed:
            self.request_progress(stream.wanted_revision)  # also returns the credit
            revision, offset = stream.position
            self._on_update(batch, revision, offset)

    def _on_ended(self, ended: Future[WatchResponse]) -> None:
        if not ended.cancelled() and (error := ended.exception()) and not self._is_closed:
            self._on_error(error)
