"""The monitoring endpoints: /metrics, /health and /ready.

They require no token and accept any Host header, because Prometheus, Kubernetes and load balancers
cannot supply either.
"""

from contextlib import suppress

from ...client import AsyncClerk, NotApplied, Target
from ..http import HttpRequest, HttpResponse
from ..metrics import exposition
from ..readiness import health_problem, readiness_problem

TIMEOUT_S = 0.8
"""The timeout for requests to the node. Kubernetes probes time out after one second by default."""

PLAIN_TEXT = "text/plain; charset=utf-8"


class Monitoring:
    """Serves one node's metrics and health checks over HTTP. `target` must list only that node."""

    def __init__(self, target: Target) -> None:
        (self._endpoint,) = target.endpoints
        self._clerk = AsyncClerk(target)

    async def handle(self, request: HttpRequest) -> HttpResponse | None:
        """Serve /metrics, /health or /ready. Return None for any other path."""
        if request.path not in {"/metrics", "/health", "/ready"}:
            return None
        status = None
        with suppress(NotApplied):
            status = await self._clerk.admin.status(self._endpoint, timeout=TIMEOUT_S)
        if request.path == "/health":
            return _probe_response(health_problem(status))
        if request.path == "/ready" or status is None:
            return _probe_response(readiness_problem(status))
        counters: dict[str, int] = {}
        with suppress(NotApplied):
            counters = await self._clerk.admin.counters(self._endpoint, timeout=TIMEOUT_S)
        return HttpResponse(200, *exposition(status, counters, request.headers.get("accept", "")))

    def close(self) -> None:
        """Close the connection to the node."""
        self._clerk.close()


def _probe_response(problem: str) -> HttpResponse:
    return HttpResponse(503 if problem else 200, PLAIN_TEXT, f"{problem or 'ok'}\n".encode())
