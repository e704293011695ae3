"""Fixtures for tests of the server."""

import pytest

from kvorum.kv.clerk import op
from kvorum.messages.access import (
    AUTH_ENABLED,
    READ,
    ROLE_PREFIX,
    USER_PREFIX,
    USERS,
    Permission,
    User,
    digest_of,
    encode_role,
    encode_user,
)
from kvorum.messages.payload import REQUESTS_MAX
from tests.kv.conftest import LIMITS, NODE_INFO, Node
from tests.kv.server.users import KEY, OPERATOR_SECRET, SECRET, change


@pytest.fixture
def secured():
    """Return a leader with authentication enabled and the read-only user ann."""
    info = NODE_INFO._replace(operator_digest=digest_of(OPERATOR_SECRET))
    node = Node(
        info=info,
        limits=LIMITS._replace(
            key_bytes_max=500, pending_bytes_max=2**24, client_requests_max=REQUESTS_MAX
        ),
    )
    session = node.session()
    ann = User("salt", (digest_of(SECRET), digest_of(KEY)), (b"reader",))
    change(node, session, 1, op.create_space(USERS))
    change(node, session, 2, op.in_space(USERS, op.put(USER_PREFIX + b"ann", encode_user(ann))))
    role = encode_role((Permission(READ, None),))
    change(node, session, 3, op.in_space(USERS, op.put(ROLE_PREFIX + b"reader", role)))
    change(node, session, 4, op.in_space(USERS, op.put(AUTH_ENABLED, b"")))
    node.now_ms += 100  # the next batch no longer waits for this client
    node.turn()
    return node
