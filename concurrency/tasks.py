"""The background tasks of the asyncio client, which run on the application's event loop."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any

_tasks: set[asyncio.Task[Any]] = set()
"""Keeps tasks alive, because an event loop holds only weak references."""


def start_task[T](function: Callable[[], Awaitable[T]], name: str) -> asyncio.Task[T]:
    """Run a function in a new task, but not before the caller has yielded to the event loop.

    With `asyncio.eager_task_factory`, `create_task` alone would run it at once, before the caller
    has finished setting it up.
    """
    is_created = False

    async def run() -> T:
        if not is_created:
            await asyncio.sleep(0)
        return await function()

    task = asyncio.create_task(run(), name=name)
    is_created = True
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


async def on_thread(function: Callable[[], None]) -> None:
    """Like `asyncio.to_thread`, but never start `function` after this call has raised.

    If the pool cannot start a thread, it raises an error, but keeps the call queued.
    """
    permit = Future[None]()

    def run() -> None:
        if permit.set_running_or_notify_cancel():
            function()

    try:
        await asyncio.to_thread(run)
    finally:
        permit.cancel()
