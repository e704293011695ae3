"""A core that a test drives message by message."""

from random import Random

from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.outcomes import Completion
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Put
from kvorum.messages.access import Credentials
from kvorum.messages.client import (
    LINEARIZABLE,
    BatchResult,
    ClientReply,
    ClientRequest,
    ErrorResponse,
    Hello,
    OpenSession,
    ReadRequest,
    Result,
    SessionOpened,
    Welcome,
    WriteRequest,
    WriteResponse,
)
from kvorum.messages.errors import ErrorCode

BEFORE_MS = 1_800_000


def welcome(number: int, leader: str, before_ms: int = BEFORE_MS) -> Welcome:
    return Welcome(number, 1, "kvorum", 1, leader, 500, 1_000, before_ms)


class Harness:
    """A core with a manual clock. The test plays the servers."""

    def __init__(self, endpoints: tuple[str, ...] = ("a", "b", "c"), seed: int = 1) -> None:
        self.now = 0.0
        self.core = ClerkCore(endpoints, Random(seed), self.now)
        self.completed: list[Completion] = []
        self.session = 0

    def turn(self, after_s: float = 0.0) -> list[tuple[str, ClientRequest]]:
        """Advance the clock, run a turn and return the outgoing messages."""
        self.now += after_s
        requests, completed = self.core.turn(self.now)
        self.completed += completed
        return requests

    def turn_types(self, after_s: float = 0.0) -> list[tuple[str, type]]:
        """Like `turn`, but return only each message's endpoint and type."""
        return [(endpoint, type(request)) for endpoint, request in self.turn(after_s)]

    def receive(self, endpoint: str, reply: ClientReply) -> None:
        self.core.on_reply(endpoint, reply, self.now)

    def get(self, name: str, consistency: int = LINEARIZABLE, timeout_s: float = 5.0) -> None:
        operation = encode(Get(Key(name.encode())))
        self.core.read(consistency, ReadCall(name, operation, self.now + timeout_s))

    def put(self, name: str, timeout_s: float = 5.0, value: bytes = b"v") -> None:
        operation = encode(Put(Key(name.encode()), Value(value)))
        self.core.write(name, operation, self.now + timeout_s)

    def send_read(self) -> tuple[str, ReadRequest]:
        """Submit a read, and return the endpoint that it is sent to and the request."""
        self.get("k")
        matches = [
            (endpoint, request)
            for endpoint, request in self.turn()
            if isinstance(request, ReadRequest)
        ]
        (match,) = matches
        return match

    def opening(self, name: str) -> tuple[str, OpenSession]:
        """Submit the first write, and return its server and the OpenSession request."""
        self.put(name)
        ((endpoint, hello),) = self.turn()
        assert isinstance(hello, Hello)
        self.receive(endpoint, welcome(hello.request_id, endpoint))
        ((server, opening),) = self.turn()
        assert isinstance(opening, OpenSession) and server == endpoint
        return endpoint, opening

    def open(self) -> str:
        """Open a session, complete one write and return the leader."""
        endpoint, opening = self.opening("first")
        self.session = opening.session
        self.receive(endpoint, SessionOpened(opening.request_id, opening.session))
        assert self.turn_types() == [(endpoint, WriteRequest)]
        self.executed(endpoint, 1)
        self.turn()
        return endpoint

    def open_with_result(self) -> str:
        """Like `open`, followed by a write whose result the server has to keep."""
        endpoint = self.open()
        self.put("second")
        self.turn()
        self.executed(endpoint, 2, BatchResult(2, 2, (Result(2, ErrorCode.OK, True),)))
        return endpoint

    def executed(
        self, endpoint: str, through: int, *batches: BatchResult, revision: int = 1
    ) -> None:
        """Report the writes up to `through` as executed."""
        batches = batches or (BatchResult(through, through, ()),)
        self.receive(endpoint, WriteResponse(self.session, through, revision, batches))

    def refuse(self, endpoint: str, number: int, code: int, leader: str = "") -> None:
        self.receive(endpoint, ErrorResponse(self.session, number, code, leader))


def unauthenticated_client(credentials: Credentials | None) -> tuple[Harness, str, ReadRequest]:
    """Return a client whose first read was refused for lack of a login."""
    client = Harness()
    client.core = ClerkCore(("a", "b"), Random(1), client.now, credentials)
    endpoint, read = client.send_read()
    client.receive(endpoint, ErrorResponse(0, read.request_id, ErrorCode.UNAUTHENTICATED, ""))
    return client, endpoint, read
