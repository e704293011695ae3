"""The Prometheus metrics of an etcd gateway and its node.

docs/guides/applications/etcd.md lists them.
"""

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from ...connections import EVICTED, MALFORMED, OVER_BUDGET, REFUSED, ConnectionTracker
from ...http import HttpRequest, HttpResponse

DROP_REASONS = {"refused": REFUSED, "idle": EVICTED, "memory": OVER_BUDGET, "malformed": MALFORMED}
"""Maps each value of the `reason` label to the log event that it counts."""


class GatewayMetrics(Collector):
    """A Prometheus collector for the client connections on one port of the etcd gateway.

    The metrics in `others` are included too.
    """

    def __init__(self, tracker: ConnectionTracker, others: list[Metric]) -> None:
        self._tracker, self._others = tracker, others

    def respond(self, request: HttpRequest) -> HttpResponse:
        """Return the metrics in the exposition format that the request accepts."""
        encode, content_type = choose_encoder(request.headers.get("accept", ""))
        return HttpResponse(200, content_type, encode(self))

    def collect(self) -> Iterator[Metric]:
        """Yield the current value of every metric."""
        tracker = self._tracker
        yield GaugeMetricFamily(
            "kvorum_etcd_connections", "Open client connections.", sum(1 for _ in tracker)
        )
        yield GaugeMetricFamily(
            "kvorum_etcd_connections_max", "The connection limit.", tracker.connections_max
        )
        yield GaugeMetricFamily(
            "kvorum_etcd_buffered_bytes",
            "Memory of open calls and unread responses.",
            tracker.buffered_bytes,
        )
        dropped = CounterMetricFamily(
            "kvorum_etcd_connections_dropped_total",
            "Connections that were refused or closed because of a limit.",
            labels=["reason"],
        )
        for reason, event in DROP_REASONS.items():
            dropped.add_metric([reason], tracker.dropped[event])
        yield dropped
        yield from self._others
