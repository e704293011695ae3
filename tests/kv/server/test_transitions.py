"""What a node allows while it joins, replays its log or is being restored."""

from collections.abc import Iterator
from typing import Any, get_args

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.admin import begin_restore, record_restore
from kvorum.kv.commands import COMMANDS, FEATURE_LEVEL, OPCODE, OPCODES, encode, is_write
from kvorum.kv.commands.leases import Renew
from kvorum.kv.commands.spec import Kind
from kvorum.messages.access import AUTH_ENABLED, USER_PREFIX, USERS, User, digest_of, encode_user
from kvorum.messages.client import (
    LEASE,
    LINEARIZABLE,
    RENEW,
    STALE,
    CheckWatches,
    ClientRequest,
    CloseWatch,
    ContinueWatch,
    CountersRequest,
    ErrorResponse,
    Forward,
    HealthRequest,
    Hello,
    Introduction,
    Login,
    LoginResponse,
    MembersRequest,
    OpenWatch,
    PeersRequest,
    RaftViewRequest,
    ReadRequest,
    ReadResponse,
    SamplesRequest,
    StatusRequest,
    Workload,
    WorkloadRequest,
    WriteRequest,
)
from kvorum.messages.codec import encode_membership
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import Committed
from kvorum.messages.meta import RESTORE_SESSION_BITS
from kvorum.messages.payload import Payload, SessionOpen, SessionWrite, encode_payload
from kvorum.messages.peer import COMMAND, MEMBERSHIP, SYSTEM_REGION, Entry, Membership
from tests.kv.commands.examples import GOLDEN
from tests.kv.conftest import FOLLOWER, LEADER, LIMITS, NODE_INFO, Node, get, refusals
from tests.kv.server.users import ANN, KEY, OPERATOR_SECRET, OTHER
from tests.messages.examples import REQUESTS

FOR_ANYONE = {
    # Setting up a connection
    *(Hello, Introduction, Login, Forward),
    # Monitoring
    *(StatusRequest, CountersRequest, HealthRequest, MembersRequest),
    *(RaftViewRequest, SamplesRequest, PeersRequest),
    # They affect only the watches that the same connection has opened.
    *(ContinueWatch, CloseWatch, CheckWatches),
}

REFUSALS = {
    ErrorCode.NOT_LEADER,
    ErrorCode.UNAUTHENTICATED,
    ErrorCode.PERMISSION_DENIED,
    ErrorCode.BAD_REQUEST,  # for a BootstrapRequest, because the cluster exists
}

TERM = LEADER.term
JOINING_SERVER = 4
FINGERPRINT = 5
SESSION = FINGERPRINT << RESTORE_SESSION_BITS
INFO = NODE_INFO._replace(operator_digest=digest_of(OPERATOR_SECRET))
ROOMY = LIMITS._replace(pending_bytes_max=2**24, client_requests_max=100, reads_max=100)

ADD_ANN = op.in_space(
    USERS, op.put(USER_PREFIX + b"ann", encode_user(User("", (digest_of(KEY),), ())))
)
ENABLE = op.in_space(USERS, op.put(AUTH_ENABLED, b""))


def log_of(*writes: op.Request[Any]) -> list[Entry]:
    """Return an entry that opens a session of the operator, and one for each of its writes."""
    requests: list[SessionOpen | SessionWrite] = [SessionOpen(SESSION, 1_000_000, b"")]
    for number, write in enumerate(writes, 1):
        requests.append(SessionWrite(SESSION, number, number, (encode(write.command),), b""))
    payloads = [Payload(FEATURE_LEVEL, 0, 0, (request,)) for request in requests]
    return [Entry(TERM, COMMAND, encode_payload(payload)) for payload in payloads]


HISTORY = log_of(op.put("k", "secret"), op.create_space(USERS), ADD_ANN, ENABLE, op.put("l", ""))
JOINED = Entry(TERM, MEMBERSHIP, encode_membership(Membership((1, 2, 3), (), (JOINING_SERVER,))))
RESTORE = log_of(
    op.txn(then=[op.create_space(USERS), ENABLE, begin_restore(0, 1)]),  # as a bootstrap does
    begin_restore(FINGERPRINT, 9),
    op.put("k", "secret"),
    ADD_ANN,
    record_restore(FINGERPRINT, 9, is_finished=True),
)


def apply_entries(node: Node, entries: list[Entry]):
    for entry in entries:
        node.server.on_raft(Committed(SYSTEM_REGION, node.machine.applied_index + 1, (entry,)))
    return node.turn()


def joining(role=FOLLOWER) -> Node:
    return Node(role, ROOMY, info=INFO._replace(server_id=JOINING_SERVER))


def replaying(role=FOLLOWER) -> Node:
    return Node(role, ROOMY, committed=len(HISTORY), info=INFO)


def running(role) -> Node:
    return Node(role, ROOMY, info=INFO)


def stages() -> Iterator[object]:
    """Yield a way to start a node, its role, and how much of its log it has applied."""
    for name, start, role, log, first in (
        ("joining", joining, FOLLOWER, [*HISTORY, JOINED], 0),
        ("replaying-follower", replaying, FOLLOWER, HISTORY, 0),
        ("replaying-leader", replaying, LEADER, HISTORY, 0),
        ("restoring-follower", running, FOLLOWER, RESTORE, 2),
        ("restoring-leader", running, LEADER, RESTORE, 2),
    ):
        for applied in range(first, len(log) + 1):
            yield pytest.param(start, role, log[:applied], id=f"{name}-{applied}")


def restricted_requests() -> Iterator[ClientRequest]:
    """Yield each kind of request that needs a login, with each command that it can carry."""
    examples = {type(request): request for request in REQUESTS}
    operations = {operation[OPCODE]: operation for _, operation in GOLDEN}
    carriers = {WriteRequest, ReadRequest, OpenWatch}
    for kind in get_args(ClientRequest):
        if kind not in FOR_ANYONE | carriers:
            yield examples[kind]
    for opcode, spec in COMMANDS.items():
        operation = operations[opcode]
        if spec.kind is Kind.WATCH:
            yield OpenWatch(1, 1_000, (operation,))
        if is_write(operation):
            yield WriteRequest(SESSION, 1, 1, (operation,))
        else:
            for consistency in (LINEARIZABLE, LEASE, STALE):
                yield ReadRequest(1, consistency, (operation,))
    yield ReadRequest(1, RENEW, (operations[OPCODES[Renew]],))


@pytest.mark.parametrize(("start", "role", "applied"), list(stages()))
def test_a_client_without_a_login_gets_only_what_anyone_may_ask_for(start, role, applied):
    node = start(role)
    apply_entries(node, applied)

    for request in restricted_requests():
        replies = node.send(OTHER, request)
        if not replies:  # the node may hold it for up to a second
            node.now_ms += 1_000
            replies = node.turn()

        ((_, response),) = replies
        assert isinstance(response, ErrorResponse), request
        assert response.code in REFUSALS, request
    assert not node.server.admitted_requests and not node.server.bad_frames


@pytest.mark.parametrize("start", [joining, replaying])
def test_a_node_that_is_catching_up_serves_only_the_operator(start):
    node = start()
    apply_entries(node, HISTORY[:-1])
    logins = Login(1, "ann", ""), Login(2, "ann", KEY.hex()), Login(3, "ann", OPERATOR_SECRET.hex())

    assert refusals(node.send(ANN, *logins)) == [(ErrorCode.NOT_LEADER, "two:2")] * 3

    node.send(OTHER, Login(1, "", OPERATOR_SECRET.hex()))
    ((_, response),) = node.send(OTHER, WorkloadRequest(2))
    assert isinstance(response, Workload)

    apply_entries(node, [HISTORY[-1], JOINED])
    assert node.send(ANN, Login(4, "ann", KEY.hex())) == [(ANN, LoginResponse(4, "ann", ""))]


def test_a_leader_holds_its_clients_until_it_has_replayed_its_log():
    """They have nowhere else to go, and their retries would slow the replay down."""
    log = log_of(op.put("k", "v"))
    node = Node(committed=len(log))
    assert node.send(ANN, get(1, b"k", consistency=STALE)) == []

    node.now_ms += 100
    assert refusals(apply_entries(node, log)) == [(ErrorCode.NOT_LEADER, "one:1")]

    assert node.send(ANN, get(2, b"k", consistency=STALE)) == [
        (ANN, ReadResponse(2, 2, 0, (b"v",)))
    ]
