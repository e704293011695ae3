"""A test cluster without sockets: clients call one in-memory server."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from kvorum.client.errors import make_error
from kvorum.kv.clerk import op
from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.op import Request
from kvorum.kv.clerk.outcomes import NEVER, Ok, Outcome
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.clerk.stream import Stream
from kvorum.kv.commands import encode as encode_command
from kvorum.kv.commands.watch import Changes
from kvorum.kv.region.shared import Limits
from kvorum.messages.client import WAIT, ClientRequest
from kvorum.messages.client_codec import decode_reply, encode
from kvorum.messages.local import Committed, FlushReason, Proposed, StateFlushed
from kvorum.messages.peer import COMMAND, SYSTEM_REGION, Entry
from kvorum.sim.nodes.store import TINY_LAYOUT, StateDisk
from kvorum.storage.mvcc.tables import Layout
from tests.kv.conftest import LIMITS, NODE_INFO, Node

SERVER = NODE_INFO.endpoints[1]
TURNS_MAX = 20_000
SLICED_LIMITS = LIMITS._replace(
    key_bytes_max=16_384,
    pending_bytes_max=2**24,
    client_requests_max=100,
    reads_max=100,
    slice_steps=1,
)


@dataclass(eq=False)
class Call:
    """A submitted request, and its outcome once it has one."""

    request: Request[Any]
    core: ClerkCore
    outcome: Outcome | None = None
    read: ReadCall | None = None
    stream: Stream | None = None

    @property
    def result(self) -> Any:  # noqa: ANN401 - any request's result
        """The call's result as a client would return it. A failed call raises its error."""
        assert self.outcome is not None
        if not isinstance(self.outcome, Ok):
            raise make_error(self.outcome, self.request.command, self.core.limits)
        return self.request.returns(*self.outcome)


class DirectCluster:
    """A leader whose proposals commit at once, and any number of named clients.

    With the default limits and layout, the server pauses very often.

    Attributes:
        log: The committed entries.
        requests: Everything that the clients have sent.
        turn_ms: How far the clock advances in each turn.
    """

    def __init__(self, limits: Limits = SLICED_LIMITS, layout: Layout = TINY_LAYOUT) -> None:
        self.node = Node(limits=limits, disk=StateDisk(layout))
        self.cores: dict[str, ClerkCore] = {}
        self.log: list[Entry] = []
        self.requests: list[ClientRequest] = []
        self.turn_ms = 1

    def core_of(self, client: str) -> ClerkCore:
        if client not in self.cores:
            self.cores[client] = ClerkCore([SERVER], Random(client), self.node.now_ms / 1000)
        return self.cores[client]

    def submit(
        self, request: Request[Any], client: str = "main", idle_timeout_s: float = 0
    ) -> Call:
        """Submit a request. It times out only after `idle_timeout_s` without progress, if given."""
        core = self.core_of(client)
        call, operation = Call(request, core), encode_command(request.command)
        deadline = self.node.now_ms / 1000 + idle_timeout_s if idle_timeout_s else NEVER
        if request.consistency is None:
            core.write(call, operation, deadline, idle_timeout_s=idle_timeout_s)
        else:
            if request.consistency == WAIT:
                assert isinstance(request.command, Changes)
                call.stream = Stream(request.command.after)
            call.read = ReadCall(call, operation, deadline, idle_timeout_s, call.stream)
            core.read(request.consistency, call.read)
        return call

    def watch(self, request: Request[Any], client: str = "main") -> Call:
        """Open a watch from a `read_changes` request. The call ends only if the watch fails."""
        return self.submit(request._replace(consistency=WAIT), client)

    def next_revision(self, watch: Call) -> int:
        """Run until a watch has events, and return the last revision that they complete."""
        stream = watch.stream
        assert stream is not None
        self.run_until(lambda: bool(stream.batches))
        return stream.take()[1]

    def wait(self, call: Call) -> Any:  # noqa: ANN401 - any request's result
        """Run until a call has completed, and return its result."""
        self.run_until(lambda: call.outcome is not None)
        return call.result

    def call[T](self, request: Request[T], client: str = "main") -> T:
        """Run a request to completion."""
        result: T = self.wait(self.submit(request, client))
        return result

    def fill(self, count: int, value: str = "v", lease: int = 0) -> list[bytes]:
        """Write the keys k000, k001 and so on in one revision, and return them."""
        keys = [b"k%03d" % number for number in range(count)]
        self.call(op.txn(then=[op.put(key, value, lease=lease) for key in keys]))
        return keys

    def flush(self) -> None:
        """Start a flush unless one is in progress, and complete it."""
        self.node.region.request_flush(FlushReason.AGE)
        self.node.durable.flush()
        self.node.server.on_state_writer(StateFlushed(SYSTEM_REGION))

    def run_until(self, condition: Callable[[], object]) -> None:
        for _ in range(TURNS_MAX):
            if condition():
                return
            self.turn()
        raise AssertionError("the condition was never met")

    def turn(self) -> None:
        """Run one turn of each client, and then of the server."""
        node = self.node
        node.now_ms += self.turn_ms
        now = node.now_ms / 1000
        for name, core in self.cores.items():
            messages, completed = core.turn(now)
            for call, outcome in completed:
                call.outcome = outcome
            for _, request in messages:
                self.requests.append(request)
                node.server.on_frame(name.encode(), encode(request))
        while node.log:
            proposal = node.log.pop(0)
            self.log.append(Entry(node.term, COMMAND, proposal.payload))
            node.server.on_raft(Proposed(SYSTEM_REGION, proposal.number, node.term, len(self.log)))
            node.server.on_raft(Committed(SYSTEM_REGION, len(self.log), (self.log[-1],)))
        for client, reply in node.confirm_reads(len(self.log)):
            self.cores[client.decode()].on_reply(SERVER, decode_reply(encode(reply)), now)
