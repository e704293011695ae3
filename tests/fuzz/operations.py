"""Turns fuzzer bytes into well-formed operations, and executes them on two nodes.

Operations come from the operator or from a restricted user, Eve. One node flushes and restarts at
random. Neither node may raise, both must respond identically, and Eve must not be able to read or
change anything outside her permissions.
"""

from collections.abc import Iterator, Sequence
from typing import Any, get_type_hints

from kvorum.kv.commands import COMMANDS, OPCODES, PART_OPCODES, TRANSACTION, is_write
from kvorum.kv.commands.backups import Cut
from kvorum.kv.commands.command import Bound, Key, Name, Signed, SpaceName, Value
from kvorum.kv.commands.leases import Renew
from kvorum.kv.commands.sequences import StampedEntries
from kvorum.kv.commands.two_phase import RegionIds
from kvorum.messages import access
from kvorum.messages.access import (
    AUTH_ENABLED,
    ROLE_PREFIX,
    USER_PREFIX,
    USERS,
    Permission,
    User,
    digest_of,
)
from kvorum.messages.backup_list import BackupList
from kvorum.messages.client import (
    STALE,
    WAIT,
    Login,
    Operation,
    ReadRequest,
    WriteRequest,
    WriteResponse,
)
from kvorum.messages.client_codec import decode_reply, encode
from kvorum.messages.history import KEY, VALUE
from kvorum.messages.local import FlushReason
from tests.kv.conftest import NODE_INFO, Node, rows_of

OPERATOR, EVE = b"operator", b"eve"
SECRET = b"secret"
"""Both a key and its value. Eve may only access keys before "c"."""

NUMBERS = (0, 0, 0, 1, 1, 2, 3, 4, 7, 8, 9, 10, 12, 65, 2**62 - 1, 2**62, 2**63 - 1)
KEYS = (b"a", b"a\0", b"b", b"c", SECRET)
SPACES = (b"", b"x", b"y")
CHOICES: dict[Any, Sequence[Any]] = {
    int: NUMBERS,
    Signed: (1, -1, 2**63 - 1),
    Key: KEYS,
    Bound: (b"", *KEYS),
    Value: (b"", b"1", b"\xff", b"host:1"),
    tuple[Key, ...]: ((), (b"a",), (b"b", b"a"), (b"a", b"a"), (b"a", SECRET)),
    tuple[Value, ...]: ((), (b"1",), (b"", b"1"), (b"1", b"\xff")),
    Name: SPACES,
    tuple[int, ...]: ((), (1,), (1, 2, 3), (1, 1), (9,)),
    RegionIds: ((), (0,), (1, 2), (-1,)),
    BackupList: (b"", b"short", bytes(16)),
    StampedEntries: ((), ((b"", b"", b"1", 0),), ((b"a", b"b", b"", 2**63 - 1),)),
    SpaceName: (None, None, *SPACES),
}
UNKNOWN = 99  # an opcode from a future version
FIELDS: dict[int, list[Sequence[Any]]] = {
    number: [CHOICES.get(kind, ()) for kind in get_type_hints(spec.command).values()]
    for number, spec in COMMANDS.items()
} | {UNKNOWN: []}
FIELDS[OPCODES[Cut]][:2] = [(b"", *KEYS[:-1])] * 2  # its result repeats them, which is no leak
DEPTH_MAX, REQUESTS_MAX = 4, 30

PUT, CREATE_SPACE = 1, 6
RECORDS = {
    USER_PREFIX + EVE: access.encode_user(User("", (digest_of(EVE),), (EVE,))),
    ROLE_PREFIX + EVE: access.encode_role(
        (Permission(access.READ | access.WRITE, None, b"", b"c"),)
    ),
    AUTH_ENABLED: b"",
}
SET_UP = (
    (PUT, SECRET, SECRET, None),
    *((CREATE_SPACE, name, 3, 999) for name in (USERS, b"x")),
    *((PUT, *record, USERS) for record in RECORDS.items()),
)


class AuthNode(Node):
    """A leader with authentication enabled, whose one session is shared by the operator and Eve."""

    def __init__(self) -> None:
        super().__init__(info=NODE_INFO._replace(operator_digest=digest_of(OPERATOR)))
        self._is_shared = False  # the operator has moved the secret to one of Eve's keys
        self.run(OPERATOR, WriteRequest(self.session(OPERATOR), 1, 1, SET_UP))
        self.send(OPERATOR, Login(1, "", OPERATOR.hex()))
        self.send(EVE, Login(1, EVE.decode(), EVE.hex()))

    def restart(self) -> None:
        """Flush, then reload the state machine from disk."""
        self.region.request_flush(FlushReason.AGE)
        if self.durable.is_flushing:
            self.durable.flush()
            self.durable.release()
            self.region.replica.load()
            self.region.applier.restart()

    def handle(self, client: bytes, frame: bytes) -> list[Any]:
        """Handle a frame, check that Eve stayed within her permissions, and return the replies."""
        self.now_ms += 5
        replies = self._settle(client, encode(WriteRequest(1, 1, 1, ())))  # lets leases expire
        replies = [(to, reply) for to, reply in replies if type(reply) is not WriteResponse]
        before = self._protected_state()
        sent = [(to, encode(reply)) for to, reply in replies + self._settle(client, frame)]
        assert client != EVE or self._protected_state() == before
        self._is_shared |= client == OPERATOR and any(
            row[KEY] < b"c" and SECRET in row[VALUE]
            for space in self.machine.catalog.spaces.values()
            for row in rows_of(self.machine.keyspaces[space.database])
        )
        assert self._is_shared or all(SECRET not in reply for to, reply in sent if to == EVE)
        return [decode_reply(reply) for _, reply in sent]

    def _settle(self, client: bytes, frame: bytes) -> list[Any]:
        """Commit entries until no more are proposed."""
        self.server.on_frame(client, frame)
        replies: list[Any] = self.run(client)
        while self.log:
            replies += self.run(client)
        return replies

    def _protected_state(self) -> object:
        machine = self.machine
        keys = [
            [row for row in rows_of(machine.keyspaces[space.database]) if row[0] >= b"c"]
            for space in machine.catalog.spaces.values()
        ]
        return keys, machine.catalog.spaces, machine.catalog.members, machine.compacted


def execute(data: bytes) -> None:
    """Execute the operations that `data` selects."""
    steady, restarted, choices = AuthNode(), AuthNode(), iter(data)
    sequence = len(SET_UP) + 1
    for _, flags in zip(range(REQUESTS_MAX), choices, strict=False):
        client, operation = EVE if flags & 1 else OPERATOR, _operation(choices, 0)
        consistency = WAIT if flags & 6 == 6 else STALE
        is_read_transaction = operation[0] == TRANSACTION and flags & 16
        if is_read_transaction or operation[0] == UNKNOWN or not is_write(operation):
            frame = encode(ReadRequest(1, consistency, (operation,)))
        else:
            frame = encode(WriteRequest(1, sequence, sequence, (operation,)))
        if flags & 8:
            restarted.restart()
        replies = steady.handle(client, frame)
        assert sorted(map(repr, restarted.handle(client, frame))) == sorted(map(repr, replies))
        assert steady.machine.meta() == restarted.machine.meta()
        sequence += WriteResponse in map(type, replies)


def _choose[T](choices: Iterator[int], options: Sequence[T]) -> T:
    return options[next(choices, 0) % len(options)]


def _operation(choices: Iterator[int], depth: int) -> Operation:
    number = _choose(choices, list(FIELDS)) if depth < DEPTH_MAX else 0
    if number == TRANSACTION:
        compares = tuple(_compare(choices) for _ in range(_choose(choices, (0, 0, 1, 2))))
        parts = tuple(_operation(choices, depth + 1) for _ in range(_choose(choices, range(6))))
        return number, compares, parts, parts[:1]
    if number in PART_OPCODES:
        part = TRANSACTION, (), (_operation(choices, depth + 1),), ()
        return number, *(_choose(choices, options) for options in FIELDS[number][:-1]), part
    if number == OPCODES[Renew]:
        return number, (_choose(choices, NUMBERS),)
    return number, *(_choose(choices, options) for options in FIELDS[number])


def _compare(choices: Iterator[int]) -> tuple[Any, ...]:
    target = _choose(choices, range(6))
    operands = CHOICES[int if target else Value]
    fields = (range(4), CHOICES[Bound], CHOICES[Bound], operands, (None, *SPACES))
    return target, *(_choose(choices, options) for options in fields)
