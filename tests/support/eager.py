"""Runs tests on event loops that start their tasks eagerly, as Textual's does."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch


@contextmanager
def eager_tasks() -> Iterator[None]:
    """Make `asyncio.run` use eager tasks."""
    run = asyncio.run

    async def eagerly(coroutine):
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        return await coroutine

    with patch("asyncio.run", lambda coroutine: run(eagerly(coroutine))):
        yield
