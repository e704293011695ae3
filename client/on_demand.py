"""Imports the recipes, the admin client and `AsyncClerk` on first use, as in `on_demand.Lock`.

Most programs need few of them. Each module here imports all the code that it will ever run, so an
object keeps working after the package has been upgraded or deleted.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .admin._sync.admin import Admin
    from .admin.admin import AsyncAdmin
    from .recipes._sync.cache import Cache
    from .recipes._sync.election import Election
    from .recipes._sync.lock import Lock, Semaphore
    from .recipes.cache import AsyncCache
    from .recipes.election import AsyncElection
    from .recipes.lock import AsyncLock, AsyncSemaphore
    from .recipes.queue._sync.queue import Queue
    from .recipes.queue.queue import AsyncQueue
    from .recipes.scheduler._sync.scheduler import Scheduler
    from .recipes.scheduler.scheduler import AsyncScheduler

__all__ = [
    "Admin",
    "AsyncAdmin",
    "AsyncCache",
    "AsyncElection",
    "AsyncLock",
    "AsyncQueue",
    "AsyncScheduler",
    "AsyncSemaphore",
    "Cache",
    "Election",
    "Lock",
    "Queue",
    "Scheduler",
    "Semaphore",
]

MODULES = {
    "Access": ".admin.auth",
    "Admin": ".admin._sync.admin",
    "AsyncAdmin": ".admin.admin",
    "AsyncCache": ".recipes.cache",
    "AsyncClerk": ".clerk",
    "AsyncElection": ".recipes.election",
    "AsyncLock": ".recipes.lock",
    "AsyncPipeline": ".clerk",
    "AsyncQueue": ".recipes.queue.queue",
    "AsyncScheduler": ".recipes.scheduler.scheduler",
    "AsyncSemaphore": ".recipes.lock",
    "AsyncTransaction": ".txn",
    "Cache": ".recipes._sync.cache",
    "Election": ".recipes._sync.election",
    "Lock": ".recipes._sync.lock",
    "NodeReport": ".admin.status",
    "PeerInfo": ".admin.region_info",
    "Queue": ".recipes.queue._sync.queue",
    "RegionInfo": ".admin.region_info",
    "Scheduler": ".recipes.scheduler._sync.scheduler",
    "Semaphore": ".recipes._sync.lock",
    "StatusPoller": ".admin.status",
    "UserInfo": ".admin.auth",
    "leadership": ".admin.status",
    "poll_once": ".admin.status",
}
"""The module of each name. Those that are not in `__all__` are for `kvorum.client`."""


def load(name: str) -> object:
    """Return what a name in `MODULES` stands for, or raise AttributeError."""
    if name not in MODULES:
        raise AttributeError(f"module {__package__!r} has no attribute {name!r}")
    before = set(sys.modules)
    try:
        module = import_module(MODULES[name], __package__)
    except BaseException:
        _forget_orphans(set(sys.modules) - before)
        raise
    value = getattr(module, name)
    globals()[name] = value
    return value


def _forget_orphans(modules: set[str]) -> None:
    """Let an import be repeated after a signal handler's exception has interrupted it.

    Python forgets an interrupted package, but keeps its finished submodules. With those, every
    later import of asyncio would raise NameError.
    """
    for name in sorted(modules):
        package, _, _ = name.rpartition(".")
        if package and package not in sys.modules:
            sys.modules.pop(name, None)


def preload(*names: str) -> None:
    """Import now what a long-running process needs later, when the files may be another version."""
    for name in names:
        load(name)


if not TYPE_CHECKING:  # hidden from type checkers, which would then accept any misspelled name
    __getattr__ = load
