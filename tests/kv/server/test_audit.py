"""Which audit records a server produces."""

import pytest

from kvorum.kv.audit.auditor import AWAITED_LOGINS_MAX, KINDS_MAX, LOGIN_GRACE_MS, WINDOW_MS
from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.admin import record_backup, set_member
from kvorum.kv.commands import encode
from kvorum.kv.commands.audit import RecordDenial
from kvorum.kv.commands.command import Name, Value
from kvorum.kv.server.logins import FAILED_LOGINS_MAX
from kvorum.messages.access import AUTH_ENABLED, USERS
from kvorum.messages.client import STALE, Forward, Login, ReadRequest, WriteRequest
from kvorum.messages.errors import ErrorCode
from tests.kv.conftest import FOLLOWER, Node, get, open_session, put
from tests.kv.server.users import ANN, KEY, OPERATOR_SECRET, OTHER, SECRET, change, guesses

ADMIN = b"\0admin"


@pytest.fixture
def leader(secured):
    """Return a leader at which ann and the operator have logged in, each from its own address."""
    secured.server.audit.use_addresses(lambda client: f"{client[1:].decode()}-host")
    secured.send(ANN, Login(1, "ann", SECRET.hex()))
    secured.send(ADMIN, Login(1, "", OPERATOR_SECRET.hex()))
    secured.server.audit.take()
    return secured


def records(node, after_ms=0):
    node.now_ms += after_ms
    node.turn()
    taken = node.server.audit.take()
    return [(each.actor, each.source, each.action, each.outcome, each.attempts) for each in taken]


def test_a_follower_records_a_change_once_even_if_the_leader_never_applies_it_and_it_is_retried():
    leader, follower = Node(), Node(FOLLOWER)
    leader.server.audit.use_addresses(lambda _: "10.0.0.9")
    txn = op.txn([op.missing("k")], [op.create_space("run")], [op.create_space("not run")])
    write = WriteRequest(1, 1, 1, (encode(txn.command),))
    leader.send(b"clerk", open_session(1, 1), write, write)

    follower.log = leader.log
    follower.commit()

    (record,) = follower.server.audit.take()
    assert record[:4] == ("anonymous", "10.0.0.9", "space.create", {"name": "run"})


def test_authentication_cannot_be_disabled_without_a_record(leader):
    nested = op.txn(then=[op.txn(then=[op.delete(AUTH_ENABLED)])])
    change(leader, leader.session(ADMIN), 1, op.in_space(USERS, nested), ADMIN)

    last = leader.server.audit.take()[-1]
    assert (last.actor, last.action) == ("operator", "auth.disable")


def test_rejected_changes_and_what_a_mere_reader_can_repeat_are_rate_limited(leader):
    session = leader.session(ANN)
    for number in range(1, 6):
        change(leader, session, number, record_backup(1), ANN)
    backup = "user:ann", "ann-host", "backup.create", "ok"
    assert records(leader, WINDOW_MS) == [(*backup, 1), (*backup, 4)]

    change(leader, leader.session(ADMIN), 1, set_member(4, "n" * 400, "a:1", "a:2"), ADMIN)
    assert records(leader) == [("operator", "admin-host", "member.set", "too_large", 1)]


def test_a_request_without_a_login_is_a_denial_only_if_no_login_follows(leader):
    leader.send(b"\0late", get(1, b"k"), Login(2, "ann", SECRET.hex()))
    leader.send(OTHER, get(1, b"k"), get(2, b"k"), Login(3, "ann", ""))

    assert records(leader, LOGIN_GRACE_MS) == [
        ("anonymous", "eve-host", "read", "unauthenticated", 2)
    ]


@pytest.mark.parametrize("knows_leader", [True, False])
def test_a_follower_either_redirects_a_request_without_a_login_or_records_it(leader, knows_leader):
    follower = leader
    follower.server.on_raft(FOLLOWER if knows_leader else FOLLOWER._replace(leader_id=0))

    ((_, response),) = follower.send(OTHER, get(1, b"k"))

    denied = ErrorCode.UNAUTHENTICATED, [("anonymous", "eve-host", "read", "unauthenticated", 1)]
    expected = (ErrorCode.NOT_LEADER, []) if knows_leader else denied
    assert (response.code, records(follower, LOGIN_GRACE_MS)) == expected


def test_a_throttled_login_through_a_gateway_is_recorded(leader):
    logins = guesses("ann", FAILED_LOGINS_MAX + 1)

    leader.send(OTHER, Forward(1, OPERATOR_SECRET.hex(), "::2"), *logins)

    assert records(leader) == [("user:ann", "::2", "login", "overloaded", 1)]


def test_a_flood_from_many_names_and_sources_is_counted_in_few_records(leader):
    clients = AWAITED_LOGINS_MAX + 10
    for number in range(clients):
        leader.send(b"\0%d" % number, Login(1, f"user{number}", KEY.hex()), get(2, b"k"))
    leader.send(ANN, put(1, 1))
    leader.server.audit.finish()

    flood = records(leader)
    assert len(flood) < 3 * KINDS_MAX
    assert sum(count for *_, count in flood) == 2 * clients + 1
    assert ("user:ann", "*", "put", "permission_denied", 1) in flood


def test_a_user_cannot_pose_as_a_gateway(leader):
    forged = RecordDenial(Value(b"bob"), Name(b"::2"), Name(b"put"), ErrorCode.PERMISSION_DENIED)

    leader.send(ANN, Forward(1, SECRET.hex(), "::2"), ReadRequest(2, STALE, (encode(forged),)))

    assert records(leader) == [("user:ann", "ann-host", "record_denial", "permission_denied", 1)]
