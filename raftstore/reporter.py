"""Everything on the Raft thread that only reports: the counters and the message traces.

Raft depends on none of it, so a bug here must not stop the node. `Reporter` is the thread's only
boundary at which exceptions are contained (docs/internals/architecture.md#bugs). Each method has a
`try` of its own, because a decorator would add two calls to every turn.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from ..messages.client import CounterList, RaftView, RaftViewRequest
from ..messages.local import LogWritten, RoleChanged, StageChunk, ToServer, WriteLog
from ..messages.peer import SYSTEM_REGION, PeerMessage
from ..raft.state.record import LEADER
from .delay_monitor import DelayMonitor
from .peer import Peer
from .stalls import StallDetector
from .trace import MessageTrace, RaftCounters

BugReporter = Callable[[str, Exception], None]
"""Takes the name of a boundary, and the exception that it has caught."""


class Reporter:
    """Observes the replicas of a store, without changing them.

    Args:
        peers: The store's replicas, by region.
        clock_ns: Returns monotonic nanoseconds.
        report_bug: Is told about each contained exception. Without it, they are raised.

    Attributes:
        bugs: The number of exceptions that have been contained.
        is_watched: Whether a page has recently asked for a trace. Only then is `on_tick` needed.
    """

    def __init__(
        self, peers: Mapping[int, Peer], clock_ns: Callable[[], int], report_bug: BugReporter | None
    ) -> None:
        self.bugs = 0
        self.is_watched = False
        self._peers = peers
        self._clock_ns = clock_ns
        self._report_bug = report_bug
        self._counters = RaftCounters()
        self._stalls = StallDetector(peers)
        self._traces = {SYSTEM_REGION: MessageTrace(self._clock_us)}

    def on_stopped(self, region: int) -> None:
        self._traces.pop(region, None)

    def counters(
        self, delay_monitor: DelayMonitor, tick_ms: int, refusing_regions: Sequence[int]
    ) -> CounterList:
        try:
            return (
                *self._counters.counters(),
                *delay_monitor.counters(tick_ms),
                *self._stalls.counters(refusing_regions),
            )
        except Exception as error:  # noqa: BLE001
            self._contain(error)
            return ()

    def view(self, request: RaftViewRequest) -> RaftView:
        """Describe a replica for the web page, and keep tracing it for a while."""
        self.is_watched = True
        try:
            if peer := self._peers.get(request.region):
                if peer.region not in self._traces:
                    self._traces[peer.region] = MessageTrace(self._clock_us, peer.region)
                return self._traces[peer.region].view(request, peer.raft)
        except Exception as error:  # noqa: BLE001
            self._contain(error)
        return RaftView(request.request_id, self._clock_us(), (), (), (), ())

    def on_tick(self) -> list[Peer]:
        """Sample the election timers of the replicas that a page is showing, and return those."""
        watched = []
        try:
            for region, trace in list(self._traces.items()):
                if trace.is_watched:
                    trace.on_tick(self._peers[region].raft)
                    watched.append(self._peers[region])
                elif region != SYSTEM_REGION:
                    del self._traces[region]
        except Exception as error:  # noqa: BLE001
            self._contain(error)
        self.is_watched = bool(watched)
        return watched

    def after_ticks(self, now_ms: int) -> None:
        """Note how far the leaders' logs reach, and which members have changed or fallen silent."""
        try:
            self._stalls.on_time(now_ms)
            for region, trace in self._traces.items():
                peer = self._peers[region]
                trace.members.on_tick(peer.raft, peer.member_tracker.silent_ticks)
        except Exception as error:  # noqa: BLE001
            self._contain(error)

    def on_messages(self, direction: int, messages: Sequence[PeerMessage]) -> None:
        """Trace messages. Only those in `RARE` are of interest unless `is_watched` is set."""
        try:
            for region, trace in self._traces.items():
                trace.on_messages(direction, messages, self._peers[region].raft)
        except Exception as error:  # noqa: BLE001
            self._contain(error)

    def on_progress(self, to_server: Sequence[ToServer]) -> None:
        """Record what a turn tells the KVServer."""
        try:
            system = self._peers[SYSTEM_REGION].raft
            for message in to_server:
                if type(message) is StageChunk:
                    self._counters.on_chunk(len(message.chunk.data))
                elif type(message) is RoleChanged and message.region in self._traces:
                    self._traces[message.region].on_role_changed(self._peers[message.region].raft)
                    self._counters.on_role_changed(system)
            last_index = system.log.last_index if system.role is LEADER else 0
            self._counters.on_progress(self._clock_ns(), last_index, system.applying_index)
        except Exception as error:  # noqa: BLE001
            self._contain(error)

    def on_writes(self, writes: Iterable[WriteLog]) -> None:
        try:
            now_ns = self._clock_ns()
            for write in writes:
                self._counters.on_write(now_ns, write.region, len(write.entries))
        except Exception as error:  # noqa: BLE001
            self._contain(error)

    def on_written(self, message: LogWritten) -> None:
        try:
            self._counters.on_written(self._clock_ns(), message.region, message.duration_ns)
        except Exception as error:  # noqa: BLE001
            self._contain(error)

    def on_turn_end(self, duration_ns: int) -> None:
        try:
            self._counters.on_turn(duration_ns)
        except Exception as error:  # noqa: BLE001
            self._contain(error)

    def _contain(self, error: Exception) -> None:
        if self._report_bug is None:
            raise error
        self.bugs += 1
        self._report_bug("metrics", error)

    def _clock_us(self) -> int:
        return self._clock_ns() // 1000
