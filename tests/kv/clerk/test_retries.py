"""When a request is sent again, and where: the selector's table, driven message by message."""

from collections import deque
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.decisions import Reason
from kvorum.kv.clerk.outcomes import Failed, Ok
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.commands import encode
from kvorum.kv.commands.leases import Renew
from kvorum.kv.commands.two_phase import Finish
from kvorum.messages.access import Credentials
from kvorum.messages.client import (
    RENEW,
    STALE,
    Busy,
    ErrorResponse,
    Hello,
    Login,
    OpenSession,
    ReadRequest,
    ReadResponse,
    SessionOpened,
    WriteRequest,
)
from kvorum.messages.errors import ErrorCode
from tests.kv.clerk.harness import Harness, unauthenticated_client, welcome

STEP_S = 0.125


def run(client, seconds, leader, every_step=lambda: None):
    """Let all servers answer only the Hellos. Return the other requests, with their times."""
    sent = []
    for _ in range(round(seconds / STEP_S)):
        for endpoint, request in client.turn(STEP_S):
            if isinstance(request, Hello):
                client.receive(endpoint, welcome(request.request_id, leader))
            else:
                sent.append((client.now, request))
        every_step()
    return sent


def times_of(kind, sent):
    return [time for time, request in sent if isinstance(request, kind)]


def test_a_retry_is_logged_with_both_servers_and_the_reason():
    client, observer = Harness(), Mock()
    client.core = ClerkCore(("a", "b"), Random(1), client.now, observer=observer)
    old = client.open()
    client.put("k")
    client.turn()

    client.core.on_unreachable(old, client.now)
    new, _ = client.turn(0.02)[-1]
    client.executed(new, 2)

    observer.on_retry.assert_called_once_with(old, new, Reason.UNREACHABLE)
    observer.on_server_change.assert_called_once_with(old, new, Reason.UNREACHABLE)


@pytest.mark.parametrize("kind", [ReadRequest, WriteRequest, Login])
def test_the_resend_interval_doubles_up_to_a_limit(client, kind):
    client.core = ClerkCore(("a", "b"), Random(1), client.now, Credentials("ann", "password"))
    leader = client.open()
    if kind is WriteRequest:
        client.put("k", timeout_s=99)
    else:
        client.get("k", timeout_s=99)
    ((_, request),) = client.turn()
    if kind is Login:
        assert isinstance(request, ReadRequest)
        client.receive(leader, ErrorResponse(0, request.request_id, ErrorCode.UNAUTHENTICATED, ""))
        client.turn()

    assert times_of(kind, run(client, 31, leader)) == [2, 6, 14, 22, 30]


@pytest.mark.parametrize("kinds", ["rr", "ww", "rw", "wr"])
def test_a_long_pipeline_is_not_resent_while_it_drains(client, leader, kinds):
    pipeline = deque[Any]()
    for kind in kinds[0] * 30 + kinds[1] * 30:
        (client.get if kind == "r" else client.put)("k", timeout_s=99)
        pipeline += [request for _, request in client.turn(0.001)]

    def answer_the_oldest():
        request = pipeline.popleft()
        if isinstance(request, ReadRequest):
            client.receive(leader, ReadResponse(request.request_id, 1, 0, (b"v",)))
        else:
            client.executed(leader, request.first_sequence)

    sent = run(client, 60 * STEP_S, leader, answer_the_oldest)

    assert not pipeline
    assert times_of(ReadRequest | WriteRequest, sent) == []


@pytest.mark.parametrize("delay", ["long write", "long read", "pipeline"])
def test_a_lost_renewal_is_resent_while_other_requests_are_delayed(client, leader, delay):
    reads = deque(client.send_read()[1] for _ in range(1 if delay == "long read" else 30))
    client.core.read(RENEW, ReadCall("renewal", encode(Renew((1,))), 99))
    client.turn()

    def report_progress():
        if delay == "pipeline":
            client.receive(leader, ReadResponse(reads.popleft().request_id, 1, 0, (b"v",)))
        else:
            client.receive(leader, Busy(reads[0].request_id if delay == "long read" else 0, 0))

    sent = run(client, 3, leader, report_progress)

    assert [(time, request.consistency) for time, request in sent] == [(2, RENEW)]


def write_beside_broken_servers(client, broken, leader):
    """Make a write while the handshakes of some servers fail, and return its outcome."""
    client.completed.clear()
    client.put("k")
    while not client.completed:
        for endpoint, request in client.turn(0.02):
            if isinstance(request, Hello):
                error = ErrorResponse(0, request.request_id, ErrorCode.INTERNAL, "")
                reply = error if endpoint in broken else welcome(request.request_id, leader)
                client.receive(endpoint, reply)
            elif isinstance(request, OpenSession) and endpoint not in broken:
                client.session = request.session
                client.receive(endpoint, SessionOpened(request.request_id, request.session))
            elif isinstance(request, WriteRequest) and endpoint == leader:
                client.executed(endpoint, request.first_sequence)
    ((_, outcome),) = client.completed
    return outcome


def test_a_follower_whose_handshake_hits_a_bug_is_left(client):
    first = client.core.session().endpoint

    assert write_beside_broken_servers(client, {first}, leader="leader") == Ok(1, 1)


@pytest.mark.parametrize("broken", ["a", "abc"])
def test_calls_fail_only_while_the_leaders_handshake_hits_a_bug(client, broken):
    assert write_beside_broken_servers(client, broken, leader="a") == Failed(ErrorCode.INTERNAL)
    assert write_beside_broken_servers(client, "a", leader="b") == Ok(1, 1)


def test_the_session_for_two_phase_commands_also_waits_for_a_busy_server():
    client, region = Harness(("a",)), 7
    client.core.write("finish", encode(Finish(1, 0)), 99, region)
    *_, (_, opening) = run(client, 2 * STEP_S, "a")
    client.receive("a", SessionOpened(opening.request_id, opening.session))

    sent = run(client, 5, "a", lambda: client.receive("a", Busy(0, region)))

    assert len(times_of(WriteRequest, sent)) == 1


def test_only_the_refusal_of_its_login_drives_a_clerk_off_a_server():
    client, leader, read = unauthenticated_client(Credentials("ann", "password"))
    _, (_, login) = client.turn()
    assert isinstance(login, Login)

    for endpoint in "a", "b":
        client.receive(endpoint, ErrorResponse(0, read.request_id, ErrorCode.OVERLOADED, ""))
    assert client.turn(0.02) == []

    client.receive(leader, ErrorResponse(0, login.request_id, ErrorCode.OVERLOADED, ""))
    assert client.core.session().endpoint != leader


def test_stale_reads_stay_at_a_slow_follower_unless_it_returns_nothing_at_all():
    client = Harness(("follower", "other"))
    follower = client.core.session().endpoint
    client.get("slow", STALE, timeout_s=99)
    (_, request), *_ = run(client, 9, "leader")
    client.receive(follower, ReadResponse(request.request_id, 1, 0, (b"v",)))
    client.now += 1
    client.receive(follower, welcome(request.request_id, "leader"))  # answers a probe
    assert client.core.session().endpoint == follower

    client.get("stuck", STALE, timeout_s=99)
    run(client, 11, "leader")
    assert client.core.session().endpoint == "leader"


@pytest.mark.parametrize(
    ("code", "pattern"),
    [
        (ErrorCode.PERMISSION_DENIED, "xxxxxxxxxxxx"),
        (ErrorCode.PERMISSION_DENIED, "x.x..xx.x.x."),
        (ErrorCode.PERMISSION_DENIED, "..x.....xxx."),
        (ErrorCode.SHARE_EXCEEDED, "x.x..xx.x.x."),
        (ErrorCode.DISK_FULL, "xxxxxxxxxxxx"),
    ],
)
def test_overlapping_writes_that_are_refused_certainly_fail(client, leader, code, pattern):
    """Each `x` is a write that the server refuses. It takes three turns to respond."""
    client.completed.clear()
    unsent, executed = deque(enumerate(pattern)), 1
    in_flight = deque[list[Any]]([[], [], []])
    while client.core.has_work or unsent:
        if unsent:
            number, kind = unsent.popleft()
            client.put(f"{number:02}", value=kind.encode())
        in_flight.append(client.turn(0.01))
        for _, request in in_flight.popleft():
            first, operations = request.first_sequence, request.operations
            if refused := [index for index, each in enumerate(operations) if b"x" in each]:
                index = 0 if code is ErrorCode.DISK_FULL else refused[0]
                client.refuse(leader, first + index, code)
            elif first > executed + 1:
                client.refuse(leader, executed + 1, ErrorCode.OUT_OF_ORDER)
            else:
                executed = max(executed, first + len(operations) - 1)
                client.executed(leader, executed)
    client.turn()

    outcomes = [outcome for _, outcome in sorted(client.completed)]
    for kind, outcome in zip(pattern, outcomes, strict=True):
        assert outcome == Failed(code) if kind == "x" else isinstance(outcome, Ok)


def test_a_redirect_is_followed_although_its_read_has_timed_out(client):
    """Stale reads may keep succeeding at a node that is cut off, so it never becomes overdue."""
    client.get("k", timeout_s=0.25)
    server, request = client.turn()[-1]
    assert isinstance(request, ReadRequest)
    client.turn(1.0)

    client.receive(server, ErrorResponse(0, request.request_id, ErrorCode.NOT_LEADER, ""))

    assert client.core.session().endpoint != server
