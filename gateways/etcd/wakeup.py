"""A cheap replacement for `asyncio.Event`, for the waits that occur once per stream message."""

from asyncio import Future, get_running_loop


class Wakeup:
    """Wakes one waiting task.

    Unlike with `asyncio.Event`, a notification is lost if no task is waiting, so a task must check
    its condition before each wait.
    """

    __slots__ = ("_loop", "_waiter")

    def __init__(self) -> None:
        self._loop = get_running_loop()
        self._waiter: Future[None] | None = None

    def wait(self) -> Future[None]:
        """Return a future that the next `notify` completes."""
        self._waiter = self._loop.create_future()
        return self._waiter

    def notify(self) -> None:
        """Wake the waiting task, if there is one."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
