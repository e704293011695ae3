"""Implements the gRPC health service, and reads the metrics of the gateway's local node."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress

from prometheus_client.registry import Collector

from ....client import AsyncClerk, KvorumError
from ...metrics import node_metrics
from ..calls import CallFailed, Context, StatusCode
from ..protobuf.healthpb_pb2 import HealthCheckRequest, HealthCheckResponse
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
        return HealthCheckResponse(status=self._status())

    async def watch(
        self, requests: AsyncIterator[HealthCheckRequest], _: Context
    ) -> AsyncGenerator[HealthCheckResponse, None]:
        """Stream whether the gateway is serving, at first and after every change."""
        async for request in requests:
            if request.service:
                yield HealthCheckResponse(status=HealthCheckResponse.SERVICE_UNKNOWN)
                await asyncio.Future()  # the protocol keeps the stream open
            while True:
                status = self._status()
                yield HealthCheckResponse(status=status)
                await self._view.until(lambda: self._status() != status)  # noqa: B023

    async def node_metrics(self) -> Collector | None:
        """Return the metrics of the Kvorum node that this gateway belongs to.

        Returns None if that node is down, or if the gateway runs on its own, without a node.
        """
        status = self._view.statuses().get(self._view.own or 0)
        if status is None:
            return None
        counters, endpoint = {}, self._view.nodes[status.node].client
        with suppress(KvorumError):
            counters = await self._operator.admin.counters(endpoint, timeout=COUNTERS_TIMEOUT_S)
        return node_metrics(status, counters)

    def _status(self) -> HealthCheckResponse.ServingStatus:
        statuses, own = self._view.statuses(), self._view.own
        is_serving = own in statuses if own else bool(statuses)
        return HealthCheckResponse.SERVING if is_serving else HealthCheckResponse.NOT_SERVING
