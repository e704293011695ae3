"""Runs operations concurrently."""

import asyncio
from collections.abc import Awaitable, Iterable


async def all_of(awaitables: Iterable[Awaitable[object]]) -> None:
    """Raise the first error only once all have ended, or a write could outlast the clean-up."""
    for outcome in await asyncio.gather(*awaitables, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
