"""The deadline of a call that sends several requests, and waits between them."""

import math

from ...kv.clerk import op
from ...kv.clerk.op import Request
from ...kv.clerk.op.values import to_seconds
from ...platforms.clocks import monotonic

REQUEST_S_MIN = 2.0
"""A request gets this long even near the deadline, so that a short timeout can get a free lock."""

LEAVE_S = 0.25
"""How long a failed or interrupted call waits for its cleanup, which goes on in the background."""

RETRY_S = 0.1
"""The pause before a call tries again after an error."""


class Deadline:
    """How long one call, such as `acquire`, waits for other clients and for the cluster.

    With a positive timeout, a request may take until the deadline, and at least `REQUEST_S_MIN`.
    With None or 0, requests have the clerk's timeout, so that a wrong address is reported.
    """

    def __init__(self, timeout: op.Duration | None) -> None:
        self.seconds = math.inf if timeout is None else to_seconds(timeout, "timeout")
        self._tries_once = not self.seconds > 0
        self._outlasts_outages = timeout is not None and not self._tries_once
        self.at = monotonic() + self.seconds

    @property
    def seconds_left(self) -> float:
        return max(0.0, self.at - monotonic())

    @property
    def leave_s(self) -> float:
        """How long to wait for the cleanup once the time is up."""
        return math.inf if self._tries_once else REQUEST_S_MIN

    @property
    def may_retry(self) -> bool:
        """Whether to try again after the cluster has been unavailable."""
        return self._outlasts_outages and self.seconds_left > 0

    def on_waiting(self) -> None:
        """Let a client that has reached the cluster wait through outages, even with no timeout."""
        self._outlasts_outages = True

    def limit[T](self, request: Request[T]) -> Request[T]:
        """Make a request time out at the deadline, and no earlier."""
        if not self._outlasts_outages:
            return request
        return request._replace(timeout=max(self.seconds_left, REQUEST_S_MIN))
