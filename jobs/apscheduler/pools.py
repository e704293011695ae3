"""Tells which jobs an exiting process can no longer run."""

import threading

from apscheduler.executors.base import BaseExecutor
from apscheduler.executors.pool import BasePoolExecutor
from apscheduler.job import Job
from apscheduler.util import iscoroutinefunction_partial

EVENT_LOOP_EXECUTORS = {"AsyncIOExecutor", "TornadoExecutor"}
"""These use a pool except for coroutines. They are matched by name, as Tornado may be absent."""


def needs_pool(job: Job, executor: BaseExecutor) -> bool:
    if any(base.__name__ in EVENT_LOOP_EXECUTORS for base in type(executor).__mro__):
        return not iscoroutinefunction_partial(job.func)
    return isinstance(executor, BasePoolExecutor)


def are_pools_closed() -> bool:
    """Return whether Python has begun to exit, so that its pools refuse new work.

    No public API tells this. While Python waits for the pools' running jobs, no exit handler has
    been called yet, and the main thread still counts as alive.
    """
    return getattr(threading, "_SHUTTING_DOWN", False)
