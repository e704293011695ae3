"""How the client notices a fork. No other part of it reads the process ID.

An object that owns sockets, threads or claims records its `Process`. In a forked child, it must
neither use nor close them, and must not wait for a lock that a thread of the parent may have held.

Some servers, such as uWSGI, fork without running Python's hooks, so a process is recognized by its
ID rather than by a hook.
"""

import os
from collections.abc import Callable

_inherited: list[object] = []


class Process:
    """This process, or one that it was forked from. Each has one instance."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    @property
    def is_current(self) -> bool:
        """Whether the caller runs in this process, and not in a child of it."""
        return _processes.get(os.getpid()) is self


_processes: dict[int, Process] = {}


def current_process() -> Process:
    """Return the caller's process."""
    pid = os.getpid()
    return _processes.get(pid) or _processes.setdefault(pid, Process(pid))


class PerProcess[T]:
    """A global of which each process creates its own. Inherited ones are never finalized."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[Process, T] = {}

    def get(self) -> T:
        process = current_process()
        if process not in self._values:
            self._values.setdefault(process, self._create())  # another thread may be first
        return self._values[process]


def abandon(inherited: object) -> None:
    """Keep an object that was inherited through `fork` from being garbage-collected.

    The object's finalizer would otherwise close sockets that belong to the parent process.
    """
    _inherited.append(inherited)


def after_fork(callback: Callable[[], object]) -> None:
    """Call a function in each child whose fork runs Python's hooks."""
    os.register_at_fork(after_in_child=callback)


def around_fork(
    before: Callable[[], object], in_parent: Callable[[], object], in_child: Callable[[], object]
) -> None:
    """Like `after_fork`, with two more functions that the forking thread calls in the parent."""
    os.register_at_fork(before=before, after_in_parent=in_parent, after_in_child=in_child)


def _forget_ancestors() -> None:
    """Forget the ancestors' process IDs, which a later child may get once they have exited."""
    for pid in _processes.keys() - {os.getpid()}:
        del _processes[pid]


after_fork(_forget_ancestors)
