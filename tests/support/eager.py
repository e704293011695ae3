"""Runs tests on event loops that start their tasks eagerly, as Textual's does."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import pytest


@contextmanager
def eager_tasks() -> Iterator[None]:
    """Make `asyncio.run` use eager tasks, or skip the test if Python has none."""
    factory = getattr(asyncio, "eager_task_factory", None)
    if factory is None:
        pytest.skip("eager tasks need Python 3.12")
    run = asyncio.run

    async def eagerly(coroutine):
        asyncio.get_running_loop().set_task_factory(factory)
        return await coroutine

    with patch("asyncio.run", lambda coroutine: run(eagerly(coroutine))):
        yield
