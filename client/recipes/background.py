"""Runs a recipe's background work in a task or on a thread."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any

_tasks: set[asyncio.Task[None]] = set()
"""Keeps tasks alive, because an event loop holds only weak references."""


def spawn_task(function: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
    """Run a coroutine function on the current event loop."""
    task = asyncio.create_task(function(), name=name)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)


def spawn_thread(function: Callable[[], None], name: str) -> None:
    """Run a function on a daemon thread."""
    threading.Thread(target=function, name=name, daemon=True).start()
