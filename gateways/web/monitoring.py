"""The monitoring endpoints: /metrics, /livez and /readyz.

They require no token and accept any Host header, because Prometheus, Kubernetes and load balancers
cannot supply either.
"""

import asyncio
from contextlib import suppress

from ...client import (
    AsyncClerk,
    ClerkClosed,
    InternalError,
    NotApplied,
    Status,
    Target,
    WrongVersion,
)
from ...host.internal_errors import InternalErrorLog
from ...host.logging import EventLog
from ...messages.health import NOT_REPORTED, health_of
from ...net.port_probe import PortProbe
from ..http import HttpRequest, HttpResponse
from ..metrics import exposition
from ..readiness import health_problem, readiness_problem, region_summary

TIMEOUT_S = 0.8
"""The timeout for requests to the node. Kubernetes probes time out after one second by default."""

REGIONS_TIMEOUT_S = 0.4
"""How long /livez waits for the region counts, which never affect its status code."""

PLAIN_TEXT = "text/plain; charset=utf-8"
PROMETHEUS_TEXT = "text/plain; version=0.0.4; charset=utf-8"


class _LeaderProbe:
    """Tests whether the leader answers at its client port, and accepts new connections there.

    The status request uses a connection that lasts until the leader changes. Most firewalls let
    such a connection continue after the port has been blocked, so a new one is tested as well.

    A clerk keeps dialling every node that it has asked, so each leader gets a clerk of its own. One
    for each scrape would not do, because over a slow link its handshake would exceed the timeout.
    """

    def __init__(self, target: Target) -> None:
        self._target = target
        self._endpoint: str | None = None
        self._clerk: AsyncClerk[bytes] | None = None
        self._port = PortProbe()

    async def is_reachable(self, status: Status, endpoint: str | None) -> bool | None:
        """Return whether the leader in `status` passes both tests, or None without `endpoint`."""
        if endpoint != self._endpoint:
            self.close()
            self._endpoint = endpoint
            self._clerk = AsyncClerk(self._target) if endpoint else None
        if self._clerk is None or endpoint is None:
            return None
        answers, accepts = await asyncio.gather(
            _leader_answers(self._clerk, status, endpoint), self._port.accepts(endpoint, TIMEOUT_S)
        )
        return None if answers is None else answers and accepts

    def close(self) -> None:
        if self._clerk is not None:
            self._clerk.close()


async def _leader_answers(clerk: AsyncClerk[bytes], status: Status, endpoint: str) -> bool | None:
    try:
        answer = await clerk.admin.status(endpoint, timeout=TIMEOUT_S)
    except InternalError, WrongVersion:  # these are answers too
        return True
    except ClerkClosed:  # another scrape has found a new leader
        return None
    except NotApplied:
        return False
    return (answer.cluster_id, answer.node) == (status.cluster_id, status.leader)


class Monitoring:
    """Serves one node's metrics and health checks over HTTP. `target` must list only that node."""

    def __init__(self, target: Target, log: EventLog) -> None:
        (self._endpoint,) = target.endpoints
        self._clerk = AsyncClerk(target)
        self._leader_probe = _LeaderProbe(target)
        self._bug_log = InternalErrorLog(log)
        self._internal_errors = 0  # of the node, when it last reported them
        self._rendering_errors = 0

    async def handle(self, request: HttpRequest) -> HttpResponse | None:
        """Serve /metrics, /livez or /readyz. Return None for any other path."""
        if request.path not in {"/metrics", "/livez", "/readyz"}:
            return None
        deadline = _now() + TIMEOUT_S
        try:
            status = await self._clerk.admin.status(self._endpoint, timeout=TIMEOUT_S)
        except InternalError as error:
            if request.path == "/metrics":
                return await self._metrics(None, request)
            # All nodes have the same bug, so failing the probes would take them all out of service.
            return _probe_response("", str(error))
        except NotApplied:
            return _probe_response(health_problem(None))
        if request.path == "/livez":
            regions = await self._describe_regions(status, deadline)
            return _probe_response(health_problem(status), regions)
        if request.path == "/readyz":
            excluded = request.query.get("exclude", "").split(",")
            return _probe_response(await self._readiness_problem(status, excluded))
        return await self._metrics(status, request)

    def close(self) -> None:
        """Close the connections to the node and its leader."""
        self._clerk.close()
        self._leader_probe.close()

    async def _metrics(self, status: Status | None, request: HttpRequest) -> HttpResponse:
        counters, is_leader_reachable = await asyncio.gather(
            self._try_read_counters(), self._is_leader_reachable(status)
        )
        if is_leader_reachable is not None:
            counters["leader_reachable"] = is_leader_reachable
        if self._rendering_errors:
            counters["internal_errors"] = self._internal_errors + self._rendering_errors
        try:
            content_type, body = exposition(status, counters, request.headers.get("accept", ""))
        except Exception as error:  # noqa: BLE001
            self._bug_log.report("metrics", error)
            self._rendering_errors += 1
            errors = self._internal_errors + self._rendering_errors
            content_type, body = PROMETHEUS_TEXT, b"kvorum_internal_errors_total %d\n" % errors
        return HttpResponse(200, content_type, body)

    async def _try_read_counters(self) -> dict[str, int]:
        try:
            return await self._read_counters()
        except NotApplied:
            return {}

    async def _is_leader_reachable(self, status: Status | None) -> bool | None:
        if status is None:
            return None
        return await self._leader_probe.is_reachable(status, await self._leader_endpoint(status))

    async def _leader_endpoint(self, status: Status) -> str | None:
        """Return the leader's client address, if this node follows one and knows its address."""
        if status.leader in (0, status.node):
            return None
        with suppress(NotApplied):
            for member in await self._clerk.admin.members(self._endpoint, timeout=TIMEOUT_S):
                if member.node == status.leader and member.client:
                    return member.client
        return None

    async def _read_counters(self) -> dict[str, int]:
        try:
            counters = await self._clerk.admin.counters(self._endpoint, timeout=TIMEOUT_S)
        except InternalError:  # a bug in the counters must not hide itself from the alert
            counters = {"internal_errors": self._internal_errors + 1}
        self._internal_errors = health_of(counters).internal_errors or 0
        return counters

    async def _readiness_problem(self, status: Status, excluded: list[str]) -> str:
        if status.reason:  # a node that is bootstrapping or being repaired has no counters
            return status.reason
        try:
            counters = await self._read_counters()
        except NotApplied:
            return readiness_problem(status, NOT_REPORTED) or health_problem(None)
        return readiness_problem(status, health_of(counters), excluded)

    async def _describe_regions(self, status: Status, deadline: float) -> str:
        """Return the line of /livez that counts the regions without a leader or enough replicas.

        Only the cluster's leader has these counts. They are shown as unknown if it has not
        responded by `deadline`.
        """
        admin = self._clerk.admin
        regions = NOT_REPORTED.regions
        with suppress(NotApplied, TimeoutError):
            async with asyncio.timeout_at(min(deadline, _now() + REGIONS_TIMEOUT_S)):
                regions = health_of(await admin.counters(self._endpoint)).regions
                if regions.total is not None and (leader := await self._leader_endpoint(status)):
                    regions = health_of(await admin.counters(leader)).regions
        return region_summary(regions)


def _now() -> float:
    return asyncio.get_running_loop().time()


def _probe_response(problem: str, details: str = "") -> HttpResponse:
    text = "".join(f"{line}\n" for line in (problem or "ok", details) if line)
    return HttpResponse(503 if problem else 200, PLAIN_TEXT, text.encode())
