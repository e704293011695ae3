"""An actor that times out on a lack of progress, instead of on the age of each request."""

from collections.abc import Callable

from ...kv.clerk.outcomes import Completion, Ok
from ...platforms.clocks import monotonic
from .connections import ErrorFactory, Target
from .threaded import ClerkActor

STALL_S = 60.0
"""Bulk work gives up once none of its requests has succeeded for this long."""

NOTICE_S = 5.0
"""How long a wait lasts before it is reported. It is reported again whenever it has doubled."""

OnWait = Callable[[float], object]
"""Called, on the actor's thread, with the seconds for which no request has succeeded."""


class BulkActor(ClerkActor):
    """The actor of a `BulkClerk`, which documents the arguments."""

    def __init__(
        self,
        target: Target,
        timeout: float,
        make_error: ErrorFactory,
        *,
        connect_s: float,
        on_wait: OnWait,
    ) -> None:
        super().__init__(target, timeout, make_error)
        self._connect_s = connect_s
        self._on_wait = on_wait
        self._restart_wait()

    def _turn(self) -> None:
        if self._connections.core.has_work:
            self._check_progress()
        else:  # the caller may have waited for its input or output
            self._restart_wait()
        super()._turn()

    def _deliver(self, completed: list[Completion]) -> None:
        if any(isinstance(outcome, Ok) for _, outcome in completed):
            self._restart_wait()
        super()._deliver(completed)

    def _restart_wait(self) -> None:
        self._waiting_since = monotonic()
        self._notice_s = NOTICE_S

    def _check_progress(self) -> None:
        waited_s = monotonic() - self._waiting_since
        limit_s = self._connect_s
        if self._connections.has_connected:
            limit_s = max(limit_s, STALL_S)
        if waited_s >= limit_s:
            self._connections.core.time_out_all()
        elif waited_s >= self._notice_s:
            self._notice_s = 2 * waited_s
            self._on_wait(waited_s)
