"""Everything on the Raft thread that only reports: the counters and the message traces.

Raft depends on none of it, so a bug here must not stop the node. `Reporter` is the thread's only
boundary at which exceptions are contained (docs/internals/architecture.md#bugs).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import wraps
from typing import Concatenate, ParamSpec, TypeVar

from ..messages.client import RECEIVED, SENT, CounterList, RaftView, RaftViewRequest
from ..messages.local import LogWritten, RoleChanged, StageChunk, ToServer, WriteLog
from ..messages.peer import SYSTEM_REGION, PeerMessage
from ..raft.state.record import LEADER
from .pace import Pace
from .peer import Peer
from .trace import RARE, MessageTrace, RaftCounters

BugReporter = Callable[[str, Exception], None]
"""Takes the name of a boundary, and the exception that it has caught."""

P = ParamSpec("P")
T = TypeVar("T")


def _contained(
    method: Callable[Concatenate["Reporter", P], T],
) -> Callable[Concatenate["Reporter", P], T | None]:
    """Make a method return None if it hits a bug, which is then counted and reported."""

    @wraps(method)
    def contained(reporter: "Reporter", /, *args: P.args, **kwargs: P.kwargs) -> T | None:
        try:
            return method(reporter, *args, **kwargs)
        except Exception as error:  # noqa: BLE001
            reporter.on_bug(error)
            return None

    return contained


class Reporter:
    """Observes the peers of a store, without changing them.

    Args:
        peers: The store's peers, by region.
        clock_ns: Returns monotonic nanoseconds.
        report_bug: Is told about each contained exception. Without it, they are raised.

    Attributes:
        bugs: The number of exceptions that have been contained.
    """

    def __init__(
        self, peers: Mapping[int, Peer], clock_ns: Callable[[], int], report_bug: BugReporter | None
    ) -> None:
        self.bugs = 0
        self._peers = peers
        self._clock_ns = clock_ns
        self._report_bug = report_bug
        self._counters = RaftCounters()
        self._traces = {SYSTEM_REGION: MessageTrace(self._clock_us)}

    def on_bug(self, error: Exception) -> None:
        if self._report_bug is None:
            raise error
        self.bugs += 1
        self._report_bug("metrics", error)

    def on_stopped(self, region: int) -> None:
        self._traces.pop(region, None)

    @_contained
    def counters(self, pace: Pace, tick_ms: int) -> CounterList:
        return (*self._counters.counters(), *pace.counters(tick_ms))

    @_contained
    def view(self, request: RaftViewRequest) -> RaftView | None:
        """Describe a peer for the web page, and keep tracing it. Return None if there is none."""
        peer = self._peers.get(request.region)
        if peer is None:
            return None
        if peer.region not in self._traces:
            self._traces[peer.region] = MessageTrace(self._clock_us, peer.region)
        return self._traces[peer.region].view(request, peer.raft)

    @_contained
    def on_tick(self) -> list[Peer]:
        """Sample the election timers of the peers that a page is showing, and return those."""
        watched = []
        for region, trace in list(self._traces.items()):
            if trace.is_watched:
                trace.on_tick(self._peers[region].raft)
                watched.append(self._peers[region])
            elif region != SYSTEM_REGION:
                del self._traces[region]
        return watched

    @_contained
    def on_received(self, messages: Sequence[PeerMessage]) -> None:
        for trace in self._traces.values():
            if trace.is_watched or not RARE.isdisjoint(map(type, messages)):
                trace.on_messages(RECEIVED, messages)

    @_contained
    def on_written(self, message: LogWritten) -> None:
        self._counters.on_written(self._clock_ns(), message.region, message.duration_ns)

    @_contained
    def on_output(
        self,
        to_peers: Sequence[PeerMessage],
        to_server: Sequence[ToServer],
        to_writer: Iterable[WriteLog],
        *,
        has_ticked: bool,
    ) -> None:
        """Record what a turn has produced."""
        if to_server:
            self._on_progress(to_server)
        for region, trace in self._traces.items():
            if has_ticked:
                peer = self._peers[region]
                trace.members.on_tick(peer.raft, peer.senders.silent_ticks)
            if trace.is_watched or not RARE.isdisjoint(map(type, to_peers)):
                trace.on_messages(SENT, to_peers)
        for write in to_writer:
            self._counters.on_write(self._clock_ns(), write.region, len(write.entries))

    @_contained
    def on_turn_end(self, duration_ns: int) -> None:
        self._counters.on_turn(duration_ns)

    def _on_progress(self, to_server: Sequence[ToServer]) -> None:
        system = self._peers[SYSTEM_REGION].raft
        for message in to_server:
            if type(message) is StageChunk:
                self._counters.on_chunk(len(message.chunk.data))
            elif type(message) is RoleChanged and message.region in self._traces:
                self._traces[message.region].on_role_changed(self._peers[message.region].raft)
                self._counters.on_role_changed(system)
        last_index = system.log.last_index if system.role is LEADER else 0
        self._counters.on_progress(self._clock_ns(), last_index, system.applying_index)

    def _clock_us(self) -> int:
        return self._clock_ns() // 1000
