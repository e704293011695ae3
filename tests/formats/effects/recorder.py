"""What a script uses to write logs. It plays the leaders and the clients of one cluster.

A script states the outcome that it expects of a write, so that it fails if it misses its case.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any

from kvorum.kv.commands import FEATURE_LEVEL, OPCODE, encode
from kvorum.kv.commands.command import Command
from kvorum.kv.commands.validate import SizeLimits, Validator
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.access import OPERATOR
from kvorum.messages.client import ErrorResponse, Result, Sealed, WriteResponse
from kvorum.messages.client_codec import OPERATIONS_MAX
from kvorum.messages.codec import encode_membership
from kvorum.messages.errors import ErrorCode
from kvorum.messages.payload import (
    REQUESTS_MAX,
    LogRequest,
    Payload,
    SessionOpen,
    SessionWrite,
    encode_payload,
)
from kvorum.messages.peer import COMMAND, MEMBERSHIP, NOOP, SYSTEM_REGION, Membership
from kvorum.storage.state import LAYOUT
from tests.formats.effects.observers import OBSERVERS, digests_of
from tests.formats.effects.replicas import Node
from tests.formats.effects.sample import START, Step

Script = Callable[["Log"], None]
"""Gets the empty log of a new cluster's system region."""


def record(script: Script) -> list[Step]:
    steps: list[Step] = []
    script(Log(Node(LAYOUT), SYSTEM_REGION, steps))
    return steps


class Log:
    """The log of one region. Each entry is applied as soon as it is appended."""

    def __init__(self, node: Node, region: int, steps: list[Step]) -> None:
        self.region = region
        self._node = node
        self._steps = steps
        self._settings: dict[str, object] = {}
        self._observers = tuple(OBSERVERS)
        self._session_ids = count(1_001)  # a queue must not take a session for a transaction

    @property
    def machine(self) -> StateMachine:
        return self._node.replicas[self.region].machine

    def configure(self, **fields: object) -> None:
        """Set these fields of `Payload` in all later entries."""
        self._settings |= fields

    def append(self, *requests: LogRequest, **fields: object) -> list[ErrorCode]:
        """Append an entry with these fields of `Payload`. Return each request's last outcome."""
        self._step(COMMAND, self._payload(requests, fields), requests)
        return [_last_result(response)[0] for response in self.responses]

    @property
    def responses(self) -> Sequence[Any]:
        return self._node.replicas[self.region].responses

    def wait(self, *periods_ms: int) -> None:
        """Append an entry for each period, which only advances the clock."""
        for period_ms in periods_ms:
            self.append(elapsed_ms=period_ms)

    def propose(self, *commands: Command) -> None:
        """Append commands of the leader's own, which have no session and no result."""
        self.append(operations=tuple(map(encode, commands)))

    def elect(self) -> None:
        self._step(NOOP)

    def reconfigure(self, membership: Membership) -> None:
        self._step(MEMBERSHIP, encode_membership(membership))

    def connect(self, user: bytes | None = OPERATOR, session: int = 0) -> Client:
        """Open a session. The user None has not logged in."""
        session = session or next(self._session_ids)
        assert self.append(self.opening(session, user)) == [ErrorCode.OK]
        return Client(self, session, user)

    def opening(self, session: int, user: bytes | None) -> SessionOpen:
        """Return a request for a session, as a client would send it now."""
        connection = b"connection %d" % session if user is None else b""
        return SessionOpen(session, self.machine.sessions.open_before_ms, user, connection)

    def start(self, region: int) -> Log:
        """Start a region of the catalog, from its parents if it has any. Return its log."""
        log = Log(self._node, region, self._steps)
        log._step(START)
        return log

    @contextmanager
    def filling(self) -> Iterator[None]:
        """Leave out the observers whose cost grows with the state, while a script fills a table."""
        self._observers = "results", "state hash"
        yield
        self._observers = tuple(OBSERVERS)

    def would_accept(self, request: SessionWrite) -> bool:
        """Try a request on a copy of the state."""
        replica = self._node.replicas[self.region].copy()
        replica.apply(COMMAND, self._payload([request], {}))
        code, _ = _last_result(replica.responses[0])
        return code == ErrorCode.OK

    def _payload(self, requests: Sequence[LogRequest], fields: dict[str, object]) -> bytes:
        assert len(requests) <= REQUESTS_MAX
        defaults = {"feature_level": FEATURE_LEVEL, "elapsed_ms": 0, "compact": 0}
        values: dict[str, Any] = defaults | self._settings | fields
        return encode_payload(Payload(requests=tuple(requests), **values))

    def _step(self, kind: int, payload: bytes = b"", requests: Sequence[LogRequest] = ()) -> None:
        replica = self._node.step(self.region, kind, payload)
        pairs = zip(requests, replica.responses, strict=True)
        succeeded = {opcode for pair in pairs for opcode in _succeeded(*pair)}
        digests = digests_of(replica, self._observers)
        self._steps.append(Step(self.region, kind, payload, digests, tuple(sorted(succeeded))))


class Client:
    """One session of a user. Unless stated otherwise, each command gets an entry of its own."""

    def __init__(self, log: Log, session: int, user: bytes | None) -> None:
        self.log = log
        self.session = session
        self.user = user

    def request(self, *commands: Command, skip: int = 0, acknowledge: bool = True) -> SessionWrite:
        """Return the session's next request, or that which follows `skip` more writes."""
        operations = tuple(map(encode, commands))
        # A later version may rely on logs having only what a leader accepts.
        assert len(operations) <= OPERATIONS_MAX
        assert Validator(SizeLimits()).first_too_large(operations) is None
        session = self.log.machine.sessions.get(self.session)
        first = (session.last_sequence if session else 0) + 1 + skip
        return SessionWrite(self.session, first, first if acknowledge else 1, operations, self.user)

    def requests(
        self, commands: Sequence[Command], *, skip: int = 0, acknowledge: bool = True
    ) -> list[SessionWrite]:
        """Return a request for each command, all for the same entry."""
        return [
            self.request(command, skip=position, acknowledge=acknowledge)
            for position, command in enumerate(commands, skip)
        ]

    def attempt(self, *commands: Command, **fields: object) -> tuple[ErrorCode, Any]:
        """Send the commands in one request, and return the code and the value of the last one."""
        self.log.append(self.request(*commands), **fields)
        return _last_result(self.log.responses[0])

    def do(self, *commands: Command) -> Any:  # noqa: ANN401 - any result
        """Run commands that succeed, and return the result of the last one."""
        return self.expect(ErrorCode.OK, *commands)

    def expect(self, code: ErrorCode, *commands: Command) -> Any:  # noqa: ANN401 - any result
        """Run commands that all have this outcome, and return the value of the last one."""
        value = None
        for command in commands:
            actual, value = self.attempt(command)
            assert actual == code, f"{command!r:.300} got {actual.name} instead of {code.name}"
        return value

    def do_many(self, commands: Iterable[Command]) -> None:
        """Run light commands that succeed, in as few requests as possible."""
        pending = list(commands)
        for first in range(0, len(pending), OPERATIONS_MAX):
            code, _ = self.attempt(*pending[first : first + OPERATIONS_MAX])
            assert code == ErrorCode.OK, code.name

    def reach_limit(
        self, code: ErrorCode, command: Callable[[int], Command], too_much: int
    ) -> None:
        """Find the largest accepted `command(size)`. Log the next size's refusal, and then it."""
        accepted, refused = 0, too_much
        while refused - accepted > 1:
            size = (accepted + refused) // 2
            if self.log.would_accept(self.request(command(size))):
                accepted = size
            else:
                refused = size
        self.expect(code, command(refused))
        self.do(command(accepted))


def _last_result(response: object) -> tuple[ErrorCode, Any]:
    if isinstance(response, ErrorResponse):
        return ErrorCode(response.code), None
    if isinstance(response, Sealed):
        return ErrorCode.REGION_SEALED, None
    if isinstance(response, WriteResponse) and response.batches and response.batches[-1].results:
        result = response.batches[-1].results[-1]
        return ErrorCode(result.code), result.value
    return ErrorCode.OK, None


def _succeeded(request: LogRequest, response: object) -> list[int]:
    if not (isinstance(request, SessionWrite) and isinstance(response, WriteResponse)):
        return []
    if not response.batches:
        return []
    # A batch omits its results only if all of its writes have succeeded.
    plain = [Result(0, ErrorCode.OK, None)] * len(request.operations)
    results = response.batches[-1].results or plain
    pairs = zip(reversed(request.operations), reversed(results), strict=False)
    return [operation[OPCODE] for operation, result in pairs if result.code == ErrorCode.OK]
