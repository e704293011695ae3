"""Quotas, fair shares and early authorization keep one user from harming the others."""

import pytest

from kvorum import QuotaExceeded
from kvorum.client.errors import make_error
from kvorum.gateways.etcd.services.errors import to_etcd_error
from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.admin import remove_member
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.clerk.outcomes import rejected
from kvorum.kv.commands.validate import SizeLimits
from kvorum.kv.region import proposals, shared
from kvorum.kv.region.scheduler import JOB_STEPS
from kvorum.kv.state.sessions import Sessions
from kvorum.messages.access import ROLE_PREFIX, USERS
from kvorum.messages.client import STALE, CloseWatch, SessionOpened
from kvorum.messages.client_codec import encode as encode_frame
from kvorum.messages.errors import ErrorCode
from kvorum.messages.payload import Payload, Quotas, SessionWrite, decode_payload, encode_payload
from kvorum.messages.peer import COMMAND, Entry
from tests.kv.conftest import get, open_watch
from tests.kv.server.tenants import DENIED, OK, Tenants

FULL = ErrorCode.SPACE_QUOTA_EXCEEDED


def test_a_space_cannot_grow_beyond_its_quota():
    node = Tenants(quotas=Quotas(bytes_per_space=10))
    node.write(b"operator", op.create_space("other"))

    assert node.write(b"ann", op.put("a", bytes(9))) == OK
    for write in (op.append("a", "x"), op.put("a2", ""), op.txn(then=[op.put("a", bytes(10))])):
        assert node.write(b"ann", write) == FULL
    assert node.store.live_bytes == 10
    assert node.write(b"ann", op.in_space("other", op.put("a", bytes(9)))) == OK


def test_a_space_over_a_lowered_quota_accepts_writes_that_do_not_grow_it():
    node = Tenants()
    node.write(b"ann", op.put("a", bytes(100)))

    def apply(write) -> int:
        session, number, _, operations, _ = node.request(b"ann", write)
        request = SessionWrite(session, number, number, operations, b"ann")
        payload = encode_payload(Payload(1, 0, 0, (request,), quotas=Quotas(10)))
        (response,) = node.machine.apply(node.machine.applied_index + 1, Entry(3, COMMAND, payload))
        return next((result.code for result in response.batches[-1].results), OK)

    assert apply(op.put("a", bytes(101))) == FULL, "the entry's quota counts, not this node's"
    assert apply(op.put("a", bytes(100))) == apply(op.put("a", bytes(50))) == OK
    assert apply(op.txn(then=[op.put("a2", bytes(40)), op.delete("a")])) == OK
    assert apply(op.delete("a2")) == OK


def test_the_lease_quota_is_per_user():
    node = Tenants(quotas=Quotas(leases_per_user=1))

    assert node.write(b"ann", op.grant(9, lease=1)) == OK
    assert node.write(b"ann", op.keep_alive(1)) == OK
    assert node.write(b"ann", op.grant(9)) == ErrorCode.LEASE_QUOTA_EXCEEDED
    assert node.write(b"bob", op.txn(then=[op.grant(9)] * 2)) == ErrorCode.LEASE_QUOTA_EXCEEDED
    assert [node.write(user, op.grant(9)) for user in (b"bob", b"operator", b"operator")] == [
        OK
    ] * 3
    assert node.write(b"ann", op.revoke(1)) == node.write(b"ann", op.grant(9)) == OK


def test_a_new_session_displaces_the_same_users_least_recently_used():
    node = Tenants(quotas=Quotas(sessions_per_user=2))
    node.connect(b"ann2", "ann")
    node.now_ms += 10
    node.write(b"ann", op.put("a", ""))

    node.connect(b"ann3", "ann")

    codes = [node.write(client, op.put("a", "")) for client in (b"ann", b"ann2", b"ann3")]
    assert codes == [OK, ErrorCode.SESSION_EXPIRED, OK]
    assert node.write(b"bob", op.put("b", "")) == OK


def test_a_delayed_request_cannot_reopen_a_displaced_session_even_after_a_restart():
    sessions = Sessions()
    old_deadline = sessions.open_before_ms
    sessions.open(1, old_deadline, b"ann", 1)
    sessions.advance(1)
    sessions.open(2, sessions.open_before_ms, b"ann", 1)

    sessions = Sessions.load(sessions.dump())

    assert not sessions.open(1, old_deadline, b"ann", 1)
    assert sessions.open(3, old_deadline, b"bob", 1)
    assert sessions.open(4, sessions.open_before_ms, b"ann", 1)
    assert list(filter(sessions.get, range(5))) == [3, 4]


def test_the_watch_quota_covers_all_connections_of_a_user():
    node = Tenants(watches_per_user=1)
    node.connect(b"ann2", "ann")

    def watch(client: bytes, key: bytes):
        changes = read_changes(key, key + b"\0", node.machine.revision)
        return node.send(client, open_watch(1, changes))

    assert watch(b"ann", b"a") == watch(b"bob", b"b") == []
    assert watch(b"ann2", b"a")[0][1].updates[0][-2:] == (ErrorCode.WATCH_QUOTA_EXCEEDED, 1)
    node.send(b"ann", CloseWatch(1))
    assert watch(b"ann2", b"a") == []


@pytest.mark.parametrize(
    ("code", "setting"),
    [
        (ErrorCode.SPACE_QUOTA_EXCEEDED, "quotas.bytes_per_space"),
        (ErrorCode.LEASE_QUOTA_EXCEEDED, "quotas.leases_per_user"),
        (ErrorCode.WATCH_QUOTA_EXCEEDED, "quotas.watches_per_user"),
    ],
)
def test_an_error_names_the_setting_in_both_protocols(code, setting):
    error = make_error(rejected(code, 77), None, SizeLimits())

    assert isinstance(error, QuotaExceeded)
    assert setting in str(error) and "77" in str(error)
    assert setting in to_etcd_error(error).message


def crowd(node: Tenants) -> list[bytes]:
    """Open nine connections as the user ann. Return their IDs, followed by bob's connection ID."""
    clients = [b"ann%d" % number for number in range(9)]
    for client in clients:
        node.connect(client, "ann")
    node.now_ms += 100
    node.turn()
    return [*clients, b"bob"]


def test_more_connections_give_a_user_no_larger_share_of_a_batch(monkeypatch):
    node = Tenants()
    clients = crowd(node)
    monkeypatch.setattr(proposals, "BATCH_COST_MAX", 2 * proposals.OPERATION_COST)
    for client in clients:
        node.server.on_frame(client, encode_frame(node.request(client, op.put(client[:1], ""))))

    node.turn()

    requests = decode_payload(node.log[0].payload, 1).requests
    assert [request.user for request in requests] == [b"ann", b"bob"]


def test_the_limit_on_pending_writes_covers_all_connections_of_a_user():
    node = Tenants(client_requests_max=8)
    for client in crowd(node):
        node.server.on_frame(client, encode_frame(node.request(client, op.put(client[:1], ""))))

    assert [(to, reply.code) for to, reply in node.turn()] == [(b"ann8", ErrorCode.OVERLOADED)]


def test_more_connections_give_a_user_no_larger_share_of_the_reads():
    node = Tenants(slice_steps=2 * JOB_STEPS)
    clients = crowd(node)
    for client in clients:
        node.server.on_frame(client, encode_frame(get(1, client[:1], consistency=STALE)))

    assert [client for client, _ in node.turn()] == [b"ann0", b"bob"]


def test_one_user_cannot_take_the_whole_response_budget():
    node = Tenants()
    budget, size = node.server.budgets.responses, shared.UNSENT_BYTES_MAX
    for client in crowd(node)[:-1]:
        if budget.has_capacity(client, size):
            budget.send(client, SessionOpened(1, 1), size)

    assert not budget.has_capacity(b"ann", size)
    assert budget.has_capacity(b"bob", size)


FORBIDDEN = {
    "a range": op.delete_prefix(""),
    "a compare": op.txn([op.exists("b")]),
    "the branch that runs": op.txn(then=[op.put("b", "")]),
    "the other branch": op.txn(then=[op.put("a", "")], otherwise=[op.get("b")]),
    "a nested transaction": op.txn(otherwise=[op.txn(then=[op.delete_prefix("b")])]),
    "an administrator's command": op.txn(otherwise=[op.create_space("new")]),
    "another user's lease": op.revoke(1),
}


@pytest.mark.parametrize("write", FORBIDDEN.values(), ids=FORBIDDEN)
def test_a_forbidden_write_is_denied_before_the_log_and_when_it_is_applied(write):
    node = Tenants()
    node.write(b"bob", op.grant(9, lease=1))
    node.write(b"bob", op.put("b", "", lease=1))
    index = node.machine.applied_index

    assert node.write(b"ann", write) == DENIED
    assert node.machine.applied_index == index

    node.server.on_raft(
        node.region.replica.role._replace(term=4)
    )  # a new leader skips the early check
    node.term = 4
    assert node.write(b"ann", write) == DENIED
    assert node.machine.applied_index == index + 1


def test_a_user_cannot_make_a_new_leader_hold_all_writes_for_a_health_check():
    node = Tenants()
    index = node.machine.applied_index
    node.server.on_raft(node.region.replica.role._replace(term=4))
    node.term = 4

    assert node.write(b"ann", remove_member(2)) == ErrorCode.OVERLOADED
    assert node.machine.applied_index == index


def test_idle_watches_end_when_their_permission_is_revoked_but_not_another_users_same_watch():
    node = Tenants()
    request = read_changes("a", "b", node.machine.revision)
    assert node.send(b"operator", open_watch(1, request)) == []
    assert node.send(b"ann", open_watch(1, request), open_watch(2, request)) == []
    revocation = op.in_space(USERS, op.delete(ROLE_PREFIX + b"ann"))

    _, (client, events) = node.run(b"operator", node.request(b"operator", revocation))

    (update,) = events.updates
    assert (client, update.watches, update.code) == (b"ann", (1, 2), ErrorCode.PERMISSION_DENIED)
    assert node.region.watches.count == 1
