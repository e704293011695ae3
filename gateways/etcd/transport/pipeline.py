"""Connects a `Pipeline` to a gRPC stream with callbacks, so that no task runs per message."""

from asyncio import Future, get_running_loop
from collections.abc import Callable

from google.protobuf.message import Message

from ..calls import CallFailed, Context, OpenPipeline, Pipeline
from ..composite import Response


class PipelineDriver:
    """Passes a stream's requests to a pipeline, and its responses back, with backpressure.

    Args:
        pop_request: Returns the next request, or None if it has not fully arrived.
        send: Sends a response. If the client lags, it returns a future to wait for.
    """

    def __init__(
        self,
        pop_request: Callable[[], Message | None],
        send: Callable[[Response], Future[None] | None],
    ) -> None:
        self._pop_request, self._send = pop_request, send
        self._pipeline: Pipeline | None = None
        self._ended: Future[None] = get_running_loop().create_future()
        self._paused: Future[None] | None = None
        self._is_complete = False

    async def run(self, open_pipeline: OpenPipeline, context: Context) -> None:
        """Serve a bidirectional gRPC stream until the client ends it and has every response.

        `open_pipeline` creates the handler that answers the stream's requests, in order.
        """
        with open_pipeline(context, self._advance) as self._pipeline:
            self._advance()
            await self._ended

    def on_data(self, *, is_last: bool) -> None:
        """Submit the requests that have arrived."""
        self._is_complete = is_last
        self._advance()

    def _advance(self) -> None:
        pipeline = self._pipeline
        if pipeline is None or self._ended.done():
            return
        try:
            while self._paused is None and (response := pipeline.pop()) is not None:
                self._paused = self._send(response)
                if self._paused is not None:
                    self._paused.add_done_callback(self._resume)
            self._submit_requests(pipeline)
        except Exception as error:  # noqa: BLE001 - `run` raises it
            if not self._ended.done():
                self._ended.set_exception(error)

    def _submit_requests(self, pipeline: Pipeline) -> None:
        try:
            while pipeline.has_capacity and (request := self._pop_request()) is not None:
                pipeline.submit(request)
        except CallFailed as failure:
            pipeline.fail(failure)
        else:
            if self._is_complete and pipeline.is_empty:
                self._ended.set_result(None)

    def _resume(self, _: Future[None]) -> None:
        self._paused = None
        self._advance()
