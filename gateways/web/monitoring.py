"""What monitoring asks of a node: /metrics, /health and /ready.

Prometheus, Kubernetes and load balancers know no token, and call the port by any name.
"""

from contextlib import suppress

from ...client import AsyncClerk, Encryption, NotApplied, Target
from ...config import NodeAddress
from ..http import HttpRequest, HttpResponse
from ..metrics import exposition
from ..readiness import why_not_healthy, why_not_ready

ANSWER_S = 0.8
"""How long to wait for the node's answer: a probe of Kubernetes waits for a second."""

PLAIN = "text/plain; charset=utf-8"


class Monitoring:
    """Answers each request of monitoring by asking the gateway's own node."""

    def __init__(self, node: NodeAddress, encryption: Encryption) -> None:
        self._endpoint = node.client
        self._clerk = AsyncClerk(Target([node.client], None, encryption))

    async def answer(self, request: HttpRequest) -> HttpResponse | None:
        """None if the request is about something else."""
        if request.path not in {"/metrics", "/health", "/ready"}:
            return None
        status = None
        with suppress(NotApplied):
            status = await self._clerk.admin.status(self._endpoint, timeout=ANSWER_S)
        if request.path == "/health":
            return _verdict(why_not_healthy(status))
        if request.path == "/ready" or status is None:
            return _verdict(why_not_ready(status))
        counts: dict[str, int] = {}
        with suppress(NotApplied):
            counts = await self._clerk.admin.counters(self._endpoint, timeout=ANSWER_S)
        return HttpResponse(200, *exposition(status, counts, request.headers.get("accept", "")))

    def close(self) -> None:
        """End the connection to the node."""
        self._clerk.close()


def _verdict(fault: str) -> HttpResponse:
    return HttpResponse(503 if fault else 200, PLAIN, f"{fault or 'ok'}\n".encode())
