"""Implements the gRPC health service, and reads the metrics of the gateway's local node."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress

from prometheus_client.core import Metric

from ....client import AsyncClerk, KvorumError
from ..calls import CallFailed, Context, StatusCode
from ..protobuf.healthpb_pb2 import HealthCheckRequest, HealthCheckResponse
from .metrics import has_leader, member_metrics, version_metrics
from .view import ClusterView

COUNTERS_TIMEOUT_S = 1.0


class HealthService:
    """Implements Check and Watch of `grpc.health.v1.Health`.

    As in etcd, the only valid service name is "", and a member reports SERVING even if it has no
    leader. A gateway that belongs to a node reports NOT_SERVING while that node does not respond. A
    standalone gateway reports NOT_SERVING only while no node responds.
    """

    def __init__(self, operator: AsyncClerk, view: ClusterView) -> None:
        self._operator = operator
        self._view = view

    async def check(self, request: HealthCheckRequest, _: Context) -> HealthCheckResponse:
        """Return whether the gateway is serving."""
        if request.service:
            raise CallFailed(StatusCode.NOT_FOUND, "unknown service")
        return _response(is_serving=self._view.is_serving)

    async def watch(
        self, requests: AsyncIterator[HealthCheckRequest], _: Context
    ) -> AsyncGenerator[HealthCheckResponse]:
        """Stream whether the gateway is serving, at first and after every change."""
        async for request in requests:
            if request.service:
                yield HealthCheckResponse(status=HealthCheckResponse.SERVICE_UNKNOWN)
                await asyncio.Future()  # the protocol keeps the stream open
            while True:
                is_serving = self._view.is_serving
                yield _response(is_serving=is_serving)
                await self._view.until_serving_differs(is_serving=is_serving)

    async def node_metrics(self) -> list[Metric]:
        """Return the metrics of the Kvorum node that this gateway belongs to.

        A node that does not respond counts as having no leader, so that an alert fires. A
        standalone gateway reports only whether the cluster has a leader.
        """
        status = self._view.statuses().get(self._view.own or 0)
        if status is None:
            return [*version_metrics(), has_leader(0 if self._view.own else self._view.leader)]
        counters, endpoint = {}, self._view.nodes[status.node].client
        with suppress(KvorumError):
            status = await self._operator.admin.status(endpoint)  # the view's may miss a write
            counters = await self._operator.admin.counters(endpoint, timeout=COUNTERS_TIMEOUT_S)
        return [*version_metrics(), *member_metrics(status, counters)]


def _response(*, is_serving: bool) -> HealthCheckResponse:
    status = HealthCheckResponse.SERVING if is_serving else HealthCheckResponse.NOT_SERVING
    return HealthCheckResponse(status=status)
