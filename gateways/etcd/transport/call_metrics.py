"""Counts a gateway's calls, under the names and labels of etcd's gRPC metrics."""

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from time import monotonic_ns

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from ....messages.client import Durations
from ...metrics import add_durations
from ..calls import CallFailed, Method, StatusCode, UnaryMethod

LABELS = ("grpc_type", "grpc_service", "grpc_method")

CODE_NAMES = {code: code.name.title().replace("_", "") for code in StatusCode} | {
    StatusCode.OK: "OK",
    StatusCode.CANCELLED: "Canceled",
}

UNANSWERED = (StatusCode.CANCELLED, StatusCode.DEADLINE_EXCEEDED, StatusCode.UNAVAILABLE)
"""The outcomes of calls in an outage. They start at 0, because `rate` ignores a first sample."""

WRITES = {"Put", "DeleteRange", "Txn", "Compact", "LeaseGrant", "LeaseRevoke"}

SUCCESSES = {
    "Range": "etcd_mvcc_range_total",
    "Txn": "etcd_mvcc_txn_total",
    "LeaseGrant": "etcd_debugging_lease_granted_total",
    "LeaseRevoke": "etcd_debugging_lease_revoked_total",
}
"""The metrics that count the successful calls of a method."""


class _MethodCounts:
    def __init__(self, method: Method) -> None:
        service, _, name = method.path.removeprefix("/").partition("/")
        if isinstance(method, UnaryMethod):
            kind, self.is_timed = (
                "unary",
                not method.may_block,
            )  # waiting for a lock is not slowness
        else:
            kind = "bidi_stream" if method.is_bidirectional else "server_stream"
            self.is_timed = False
        self.labels = [kind, service, name]
        self.is_write = name in WRITES
        self.started = 0
        self.handled = Counter(dict.fromkeys((StatusCode.OK, *UNANSWERED), 0))
        self.durations = Durations()


class CallMetrics:
    """The calls of each method, over gRPC and JSON, and the traffic of the gRPC connections."""

    def __init__(self, methods: Iterable[Method]) -> None:
        self._methods = {method.path: _MethodCounts(method) for method in methods}
        self._received_bytes = self._sent_bytes = 0

    def on_received(self, size: int) -> None:
        self._received_bytes += size

    def on_sent(self, size: int) -> None:
        self._sent_bytes += size

    def on_started(self, method: Method) -> int:
        """Count a new call, and return its start time for `on_handled`."""
        self._methods[method.path].started += 1
        return monotonic_ns()

    def on_handled(self, method: Method, started_ns: int, code: StatusCode) -> None:
        counts = self._methods[method.path]
        counts.handled[code] += 1
        if counts.is_timed:
            counts.durations.add(monotonic_ns() - started_ns)

    @contextmanager
    def counting(self, method: Method) -> Iterator[None]:
        """Count the `with` body as one call."""
        started_ns, code = self.on_started(method), StatusCode.CANCELLED
        try:
            yield
            code = StatusCode.OK
        except Exception as error:
            code = error.code if isinstance(error, CallFailed) else StatusCode.INTERNAL
            raise
        finally:
            self.on_handled(method, started_ns, code)

    def collect(self) -> Iterator[Metric]:
        """Yield the current value of every metric."""
        started = CounterMetricFamily("grpc_server_started_total", "Calls started.", labels=LABELS)
        handled = CounterMetricFamily(
            "grpc_server_handled_total", "Calls ended.", labels=[*LABELS, "grpc_code"]
        )
        seconds = HistogramMetricFamily(
            "grpc_server_handling_seconds", "Duration of unary calls.", labels=LABELS
        )
        failed_writes = pending_writes = 0
        for counts in self._methods.values():
            started.add_metric(counts.labels, counts.started)
            for code, count in counts.handled.items():
                handled.add_metric([*counts.labels, CODE_NAMES[code]], count)
            if counts.durations.count:
                durations = dict(counts.durations.counters("calls"))
                add_durations(seconds, counts.labels, durations, "calls")
            method = counts.labels[-1]
            pending = counts.started - counts.handled.total()
            if name := SUCCESSES.get(method):
                yield CounterMetricFamily(name, f"{method} calls.", counts.handled[StatusCode.OK])
            if method == "Watch" and counts.labels[0] == "bidi_stream":
                yield GaugeMetricFamily(
                    "etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", pending
                )
            if counts.is_write:
                pending_writes += pending
                failed_writes += sum(counts.handled[code] for code in UNANSWERED)
        yield from (started, handled, seconds)
        yield GaugeMetricFamily("etcd_server_proposals_pending", "Open writes.", pending_writes)
        yield CounterMetricFamily(
            "etcd_server_proposals_failed_total", "Writes that got no result.", failed_writes
        )
        yield CounterMetricFamily(
            "etcd_network_client_grpc_received_bytes_total",
            "Bytes received from gRPC clients.",
            self._received_bytes,
        )
        yield CounterMetricFamily(
            "etcd_network_client_grpc_sent_bytes_total",
            "Bytes sent to gRPC clients.",
            self._sent_bytes,
        )
