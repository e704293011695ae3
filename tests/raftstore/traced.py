"""A test server that records a trace at the same moments as a node's store."""

from collections.abc import Callable
from typing import Any

from kvorum.messages.client import RECEIVED, SENT, RaftView, RaftViewRequest
from kvorum.messages.peer import Message
from kvorum.raft import core
from kvorum.raftstore.trace import MessageTrace
from tests.support.network import Server

ALL = 1
"""The sampling rate that records every append and read round."""


class TracedServer(Server):
    """A `Server` with a `MessageTrace`. `clock` returns microseconds."""

    def __init__(self, server_id: int, clock: Callable[[], int], **options: Any) -> None:  # noqa: ANN401
        self.clock = clock
        super().__init__(server_id, **options)

    def restart(self) -> None:
        self.trace = MessageTrace(self.clock)
        self._traced_role: object = None
        super().restart()

    def call(self, event, *args, **kwargs):  # noqa: ANN002, ANN003 - passed on to `event`
        if event is core.step:
            self.trace.on_messages(RECEIVED, args, self.raft)
        result = super().call(event, *args, **kwargs)
        if event is core.tick:
            self.trace.on_tick(self.raft)
        return result

    def view(self, after: int = 0, every: int = ALL) -> RaftView:
        return self.trace.view(RaftViewRequest(1, after, every), self.raft)

    def _send(self, *messages: Message) -> None:
        if self.raft.soft_state_reported != self._traced_role:
            self._traced_role = self.raft.soft_state_reported
            self.trace.on_role_changed(self.raft)
        self.trace.on_messages(SENT, messages, self.raft)
        super()._send(*messages)
