"""Lease renewals, which the leader answers even while a long command blocks the log."""

import pytest

from kvorum import op
from kvorum.kv.clerk.flow_control import WINDOW_INITIAL
from kvorum.kv.clerk.op.requests import renew_leases
from kvorum.kv.commands import encode
from kvorum.kv.region import renewals
from kvorum.kv.state import budget
from kvorum.messages.client import RENEW, ReadRequest, WriteRequest
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import ProposalRefused
from kvorum.messages.peer import SYSTEM_REGION
from tests.kv.conftest import LIMITS, Node, get, put, refusals
from tests.kv.direct import DirectCluster

TTL_MS = 500
SLOW = op.txn(then=[op.increment(f"s{number}") for number in range(40)])
"""A transaction that takes about four TTLs to apply, at 50 ms per turn."""


@pytest.fixture
def node():
    """Return a leader with the session 1 and the lease 1."""
    node = Node(limits=LIMITS._replace(pending_bytes_max=10**6))
    node.run(
        b"clerk", WriteRequest(node.session(), 1, 1, (encode(op.grant(TTL_MS / 1000).command),))
    )
    return node


def renew(node, *leases: int):
    """Send a renewal, confirm its read index, and return the responses so far."""
    request = ReadRequest(7, RENEW, (encode(renew_leases(*leases).command),))
    return node.send(b"owner", request) + node.confirm_reads(node.machine.applied_index)


def ttls(replies):
    return [reply.values[0][1:] for client, reply in replies if client == b"owner"]


def test_renewals_are_answered_within_the_ttl_during_the_clients_own_long_commands(monkeypatch):
    monkeypatch.setattr(budget, "SESSION_STEPS_MAX", 30)  # so that each entry runs one of them
    monkeypatch.setattr(renewals, "GRACE_DELAYS", 0)
    cluster = DirectCluster()
    lease = cluster.call(op.grant(TTL_MS / 1000))
    cluster.turn_ms = 50
    long = [cluster.submit(op.txn(then=[SLOW, op.delete_prefix("s")])) for _ in range(3)]

    while long[-1].outcome is None:
        requested_ms = cluster.node.now_ms
        assert cluster.call(op.keep_alive(lease)) == [True]
        assert cluster.node.now_ms - requested_ms < TTL_MS


def test_a_response_waits_for_the_entry_so_that_later_reads_see_the_renewal(node):
    node.now_ms += 300

    assert renew(node, 1, 2) == []
    node.append()

    assert ttls(node.commit()) == [(TTL_MS, 0)]
    assert node.machine.read_view(None).lease_times(1) == (TTL_MS, TTL_MS)


def test_a_promise_outlives_a_refused_proposal(node):
    node.now_ms += 400
    renew(node, 1)
    node.now_ms += renewals.RESPONSE_DELAY_MS_MAX
    assert ttls(node.turn()) == [(TTL_MS,)]

    node.server.on_raft(ProposalRefused(SYSTEM_REGION, node.log.pop().number, ErrorCode.OVERLOADED))
    node.log.clear()
    node.now_ms += 200
    node.run(b"clerk", put(1, 2))

    assert node.machine.leases.get(1)


def test_a_lease_that_an_entry_in_flight_expires_is_not_renewed(node):
    node.now_ms += TTL_MS
    node.turn()
    assert node.log

    renew(node, 1)
    node.now_ms += renewals.RESPONSE_DELAY_MS_MAX

    assert ttls(node.turn()) == [(0,)]


def test_a_leader_promises_nothing_before_it_has_applied_the_entries_of_earlier_terms(node):
    node.server.on_raft(node.region.replica.role._replace(term=node.term + 1))

    assert refusals(renew(node, 1)) == [(ErrorCode.OVERLOADED, "one:1")]


def test_a_follower_redirects_renewals(follower):
    assert refusals(renew(follower, 1)) == [(ErrorCode.NOT_LEADER, "two:2")]


@pytest.mark.parametrize(
    ("limit", "code"),
    [("REQUEST_LEASES_MAX", ErrorCode.TOO_LARGE), ("PROMISED_MAX", ErrorCode.OVERLOADED)],
)
def test_the_leases_of_one_entry_are_bounded(node, monkeypatch, limit, code):
    monkeypatch.setattr(renewals, limit, 1)

    assert refusals(renew(node, 1, 2)) == [(code, "one:1")]


def test_a_renewal_request_may_contain_nothing_else(node):
    replies = node.send(b"owner", get(1, b"k", consistency=RENEW))

    assert refusals(replies) == [(ErrorCode.BAD_REQUEST, "one:1")]


def test_refused_proposals_do_not_make_a_lease_look_expired(node):
    node.send(b"clerk", put(1, 2))  # it stays in flight
    for number in range(3, 10):
        node.now_ms += 60
        node.send(b"clerk", put(1, number))
        refusal = ProposalRefused(SYSTEM_REGION, node.log.pop().number, ErrorCode.OVERLOADED)
        node.server.on_raft(refusal)

    renew(node, 1)
    node.now_ms += renewals.RESPONSE_DELAY_MS_MAX

    assert ttls(node.turn()) == [(TTL_MS,)]


def test_a_renewal_overtakes_a_full_window_of_blocked_reads():
    cluster = DirectCluster()
    lease = cluster.call(op.grant(60))
    deletes = [op.delete(f"k{number}") for number in range(500)]  # puts would run in a few groups
    long = cluster.submit(op.txn(then=deletes), "writer")
    cluster.run_until(lambda: cluster.node.region.applier.is_mid_entry)
    for _ in range(WINDOW_INITIAL):
        cluster.submit(op.get("k"))

    assert cluster.call(op.keep_alive(lease)) == [True]
    assert long.outcome is None
