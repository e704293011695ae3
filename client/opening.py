"""The result of the calls that work both with `await` and in `async with`."""

from collections.abc import Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any


class Opening[C: AbstractAsyncContextManager[Any]](Coroutine[Any, Any, C]):
    """A coroutine that returns a lease or a clerk. Use it with `await` or `async with`."""

    def __init__(self, coroutine: Coroutine[Any, Any, C]) -> None:
        self._coroutine = coroutine

    def send(self, value: object) -> object:
        """Resume the wrapped coroutine. Part of Python's coroutine protocol."""
        return self._coroutine.send(value)

    def throw(self, *args: Any) -> object:  # noqa: ANN401 - as for any coroutine
        """Raise an exception in the wrapped coroutine, as `Coroutine.throw` does."""
        return self._coroutine.throw(*args)

    def close(self) -> None:
        """Close the wrapped coroutine. Part of Python's coroutine protocol."""
        self._coroutine.close()

    def __await__(self) -> Generator[Any, None, C]:
        return self._coroutine.__await__()

    async def __aenter__(self) -> C:
        self._opened = await self._coroutine
        await self._opened.__aenter__()
        return self._opened

    async def __aexit__(
        self,
        error_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._opened.__aexit__(error_type, error, traceback)
