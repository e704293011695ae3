"""Responses that are completed by a callback, so that the most frequent calls need no task."""

from asyncio import Future, ensure_future
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Generic, TypeVar

from ...client import KvorumError
from .services.errors import to_etcd_error

R = TypeVar("R")
T = TypeVar("T")


class Deferred(Generic[R]):
    """The pending response of a unary call. Await it, or call `response` once `future` is done.

    A handler that needs only one Kvorum request returns this instead of being a coroutine.

    Args:
        future: The work that the response depends on. Cancelling it cancels the call.
        build: Converts the future's result to the response.
    """

    __slots__ = ("_build", "future")

    def __init__(self, future: Future[T], build: Callable[[T], R]) -> None:
        self.future: Future[Any] = future
        self._build: Callable[[Any], R] = build

    def response(self) -> R:
        """Build the etcd response from the result of the finished Kvorum request.

        Raises:
            CallFailed: The request failed. The exception holds the equivalent etcd error.
        """
        try:
            return self._build(self.future.result())
        except KvorumError as error:
            raise to_etcd_error(error) from None

    def __await__(self) -> Generator[Any, None, R]:
        try:
            return self._build((yield from self.future))
        except KvorumError as error:
            raise to_etcd_error(error) from None


def defer(response: Awaitable[R]) -> Deferred[R]:
    """Return a handler's result as a `Deferred`. A coroutine is started in a new task."""
    if isinstance(response, Deferred):
        return response
    return Deferred(ensure_future(response), lambda result: result)
