"""A server that two users share."""

from typing import Any

from kvorum.kv.clerk import op
from kvorum.kv.commands import encode
from kvorum.messages.access import (
    AUTH_ENABLED,
    READ,
    ROLE_PREFIX,
    USER_PREFIX,
    USERS,
    WRITE,
    Permission,
    User,
    digest_of,
    encode_role,
    encode_user,
)
from kvorum.messages.client import ErrorResponse, Login, OpenSession, SessionOpened, WriteRequest
from kvorum.messages.client_codec import encode as encode_frame
from kvorum.messages.errors import ErrorCode
from tests.kv.conftest import LIMITS, NODE_INFO, Node

SECRET = b"s" * 48
OK, DENIED = ErrorCode.OK, ErrorCode.PERMISSION_DENIED


class Tenants(Node):
    """A leader with the users ann and bob, who may use the keys that start with their initial."""

    def __init__(self, **limits: Any) -> None:  # noqa: ANN401 - any field of Limits
        roomy = LIMITS._replace(pending_bytes_max=2**24, client_requests_max=100, reads_max=100)
        info = NODE_INFO._replace(operator_digest=digest_of(SECRET))
        super().__init__(limits=roomy._replace(**limits), info=info)
        self.sequences: dict[bytes, int] = {}
        self.ids: dict[bytes, int] = {}
        self.connect(b"operator", "")
        records = {}
        for name, start, end in ((b"ann", b"a", b"b"), (b"bob", b"b", b"c")):
            records[USER_PREFIX + name] = encode_user(User("", (), (name,)))
            records[ROLE_PREFIX + name] = encode_role((Permission(READ | WRITE, None, start, end),))
        self.write(b"operator", op.create_space(USERS))
        for key, value in (records | {AUTH_ENABLED: b""}).items():
            assert self.write(b"operator", op.in_space(USERS, op.put(key, value))) == OK
        self.connect(b"ann", "ann")
        self.connect(b"bob", "bob")

    def connect(self, client: bytes, user: str) -> None:
        self.now_ms += 10
        self.send(client, Login(1, user, SECRET.hex()))
        self.ids[client], self.sequences[client] = len(self.ids) + 1, 0
        request = OpenSession(1, self.ids[client], self.machine.sessions.open_before_ms)
        ((_, response),) = self.settle(client, request)
        assert isinstance(response, SessionOpened)

    def request(self, client: bytes, write) -> WriteRequest:
        number = self.sequences[client] = self.sequences[client] + 1
        return WriteRequest(self.ids[client], number, number, (encode(write.command),))

    def settle(self, client: bytes, request):
        self.server.on_frame(client, encode_frame(request))
        replies = self.turn()
        while not (replies or self.log):  # the batch is delayed
            self.now_ms += 1
            replies = self.turn()
        self.append()
        return replies + self.commit()

    def write(self, client: bytes, write) -> int:
        """Execute one write and return its error code."""
        ((_, response),) = self.settle(client, self.request(client, write))
        if isinstance(response, ErrorResponse):
            self.sequences[client] -= 1
            return response.code
        return next((result.code for result in response.batches[-1].results), OK)
