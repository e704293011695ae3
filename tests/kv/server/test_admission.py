"""Logins, and the permission checks before a request enters the log."""

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.commands import encode
from kvorum.kv.server.logins import FAILED_LOGINS_MAX
from kvorum.messages.access import AUTH_ENABLED, USER_PREFIX, USERS, User, digest_of, encode_user
from kvorum.messages.client import (
    STALE,
    ClientsRequest,
    DefragmentRequest,
    ErrorResponse,
    Login,
    LoginResponse,
    ReadRequest,
    ReadResponse,
    StatusRequest,
    WorkloadRequest,
    WriteRequest,
)
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import RoleChanged
from kvorum.messages.payload import REQUESTS_MAX
from kvorum.messages.peer import SYSTEM_REGION
from tests.kv.conftest import FOLLOWER, LEADER, apply, get, open_session, open_watch, put, refusals
from tests.kv.server.users import ANN, GUESS, KEY, OPERATOR_SECRET, OTHER, SECRET, change, guesses


@pytest.fixture
def node(secured):
    return secured


def test_unauthenticated_requests_are_refused_except_for_status(node):
    assert node.send(ANN, Login(1, "ann", SECRET.hex())) == [(ANN, LoginResponse(1, "ann", ""))]

    for request in (get(5, b"k"), get(5, b"k", consistency=STALE), open_session(5, 9), put(9, 5)):
        ((_, response),) = node.send(OTHER, request)
        assert isinstance(response, ErrorResponse)
        assert (response.code, response.number) == (ErrorCode.UNAUTHENTICATED, 5)
    for client in (OTHER, ANN):
        for listing in (ClientsRequest(5), WorkloadRequest(5)):  # they reveal key names
            ((_, response),) = node.send(client, listing)
            assert (response.code, response.number) == (ErrorCode.PERMISSION_DENIED, 5)
    assert node.send(OTHER, StatusRequest(6)) == []  # it waits for Raft's log status
    assert node.send(ANN, get(7, b"k", consistency=STALE)) == [
        (ANN, ReadResponse(7, 1, 0, (None,)))
    ]


@pytest.mark.parametrize("client", [OTHER, ANN])
def test_only_an_administrator_may_defragment(node, client):
    node.send(ANN, Login(1, "ann", SECRET.hex()))

    ((_, response),) = node.send(client, DefragmentRequest(5))

    assert (response.code, response.number) == (ErrorCode.PERMISSION_DENIED, 5)


def test_the_operator_may_do_everything(node):
    node.send(OTHER, Login(1, "", OPERATOR_SECRET.hex()))

    change(node, 1, 5, op.in_space(USERS, op.delete(AUTH_ENABLED)), OTHER)

    response = ReadResponse(1, 1, 0, (None,))
    assert node.send(b"anybody", get(1, b"k", consistency=STALE)) == [(b"anybody", response)]


def test_the_operator_may_log_in_as_any_existing_user(node):
    """The etcd gateway does this for clients that it knows by their certificates."""
    assert node.send(OTHER, Login(1, "ann", OPERATOR_SECRET.hex())) == [
        (OTHER, LoginResponse(1, "ann", ""))
    ]
    assert node.send(OTHER, get(7, b"k", consistency=STALE)) == [
        (OTHER, ReadResponse(7, 1, 0, (None,)))
    ]
    ((_, response),) = node.send(ANN, Login(1, "nobody", OPERATOR_SECRET.hex()))
    assert response.code == ErrorCode.INVALID_CREDENTIALS


@pytest.mark.parametrize("secret", ["", "00", "no digits", SECRET.hex() + "00"])
@pytest.mark.parametrize("user", ["ann", "nobody", ""])
def test_neither_a_wrong_secret_nor_a_salt_request_authenticates(node, user, secret):
    ((_, response),) = node.send(OTHER, Login(1, user, secret))

    if secret:
        assert response == ErrorResponse(0, 1, ErrorCode.INVALID_CREDENTIALS, "")
    else:
        assert response == LoginResponse(1, "", response.salt) and response.salt
        assert node.send(OTHER, Login(1, user, secret)) == [(OTHER, response)]
    ((_, response),) = node.send(OTHER, get(2, b"k"))
    assert response.code == ErrorCode.UNAUTHENTICATED


def test_password_guesses_are_throttled(node):
    node.send(OTHER, *guesses("ann", FAILED_LOGINS_MAX))

    assert node.send(ANN, Login(1, "ann", SECRET.hex()))[0][1].code == ErrorCode.OVERLOADED
    node.now_ms += 1_000
    node.turn()
    assert node.send(ANN, Login(1, "ann", SECRET.hex())) == [(ANN, LoginResponse(1, "ann", ""))]


def test_a_repeated_wrong_password_counts_once_in_each_second(node):
    valid = Login(1, "ann", SECRET.hex())
    *outdated, last = guesses("ann", FAILED_LOGINS_MAX)
    for _ in range(2):
        replies = node.send(OTHER, *outdated * 5)
        assert set(refusals(replies)) == {(ErrorCode.INVALID_CREDENTIALS, "")}
        assert node.send(ANN, valid) == [(ANN, LoginResponse(1, "ann", ""))]

        node.send(OTHER, last)
        assert refusals(node.send(ANN, valid)) == [(ErrorCode.OVERLOADED, "")]
        node.now_ms += 1_000
        node.turn()


def test_a_wrong_password_counts_against_each_user_for_whom_it_is_tried(node):
    node.send(OTHER, *guesses("nobody", FAILED_LOGINS_MAX), *guesses("ann", FAILED_LOGINS_MAX))

    assert refusals(node.send(ANN, Login(1, "ann", SECRET.hex()))) == [(ErrorCode.OVERLOADED, "")]


def test_wrong_keys_are_not_throttled_but_only_a_few_are_remembered(node):
    replies = node.send(OTHER, *guesses("ann", 100, size=len(KEY)))

    assert set(refusals(replies)) == {(ErrorCode.INVALID_CREDENTIALS, "")}
    assert len(node.server._logins._counted_guesses._counts) == FAILED_LOGINS_MAX


def test_a_follower_accepts_valid_logins_and_leaves_wrong_ones_to_the_leader(node):
    node.server.on_raft(FOLLOWER)
    valid = Login(1, "ann", SECRET.hex())
    assert node.send(ANN, valid) == [(ANN, LoginResponse(1, "ann", ""))]

    replies = node.send(OTHER, *guesses("ann", FAILED_LOGINS_MAX))

    assert set(refusals(replies)) == {(ErrorCode.NOT_LEADER, "two:2")}
    assert refusals(node.send(OTHER, valid)) == [(ErrorCode.OVERLOADED, "")]
    assert refusals(node.send(OTHER, Login(1, "", GUESS))) == [(ErrorCode.INVALID_CREDENTIALS, "")]


def test_a_new_leader_refuses_no_login_until_it_has_applied_an_entry_of_its_term(node):
    node.term += 1
    node.server.on_raft(LEADER._replace(term=node.term))
    assert node.send(OTHER, Login(1, "ann", GUESS)) == []

    node.now_ms += 100
    assert refusals(apply(node)) == [(ErrorCode.NOT_LEADER, "one:1")]

    replies = node.send(OTHER, Login(2, "ann", GUESS))
    assert refusals(replies) == [(ErrorCode.INVALID_CREDENTIALS, "")]


def test_a_node_without_a_leader_slows_down_a_client_whose_login_it_does_not_know(node):
    """Its retries would otherwise use up the guesses, and lock the user out."""
    node.server.on_raft(RoleChanged(SYSTEM_REGION, "follower", 0, node.term))
    assert node.send(OTHER, Login(1, "ann", GUESS)) == []

    node.now_ms += 1_000

    assert refusals(node.turn()) == [(ErrorCode.NOT_LEADER, "")]


def test_logins_end_when_the_listener_is_reset(node):
    node.send(ANN, Login(1, "ann", SECRET.hex()))

    node.server.on_disconnected()

    assert node.send(ANN, get(2, b"k"))[0][1].code == ErrorCode.UNAUTHENTICATED


def test_revoking_a_secret_ends_its_logins(node):
    node.send(ANN, Login(1, "ann", SECRET.hex()))
    node.send(OTHER, Login(1, "", OPERATOR_SECRET.hex()))
    other = encode_user(User("salt", (digest_of(b"new"),), (b"reader",)))

    change(node, 1, 5, op.in_space(USERS, op.put(USER_PREFIX + b"ann", other)), OTHER)

    assert node.send(ANN, get(2, b"k"))[0][1].code == ErrorCode.UNAUTHENTICATED


def test_an_unknown_read_from_a_user_is_unsupported(node):
    node.send(ANN, Login(1, "ann", SECRET.hex()))

    ((_, response),) = node.send(ANN, ReadRequest(2, STALE, ((126,),)))

    assert response.values == ((ErrorCode.UNSUPPORTED, 0),)


@pytest.mark.parametrize(("user", "secret"), [("", OPERATOR_SECRET), ("ann", KEY)])
def test_guesses_lock_out_neither_the_operator_nor_keys(node, user, secret):
    node.send(OTHER, *guesses(user, FAILED_LOGINS_MAX))

    assert node.send(ANN, Login(1, user, secret.hex())) == [(ANN, LoginResponse(1, user, ""))]


def test_throttling_does_not_reveal_which_users_exist(node):
    known, unknown = (
        guesses(name, 1) * FAILED_LOGINS_MAX + guesses(name, FAILED_LOGINS_MAX + 1)
        for name in ("ann", "nobody")
    )

    assert node.send(OTHER, *known) == node.send(OTHER, *unknown)


def test_the_user_name_counts_toward_the_entry_size(node):
    """Each request in the log repeats it, and an oversized entry would crash the leader."""
    name, user = "n" * 490, encode_user(User("", (digest_of(KEY),), ()))
    node.send(OTHER, Login(1, "", OPERATOR_SECRET.hex()))
    change(node, 1, 5, op.in_space(USERS, op.put(USER_PREFIX + name.encode(), user)), OTHER)
    node.send(ANN, Login(1, name, KEY.hex()))
    node.run(ANN, WriteRequest(2**62, 2**62, 2**62, ()))

    node.send(ANN, *[WriteRequest(2**62, 2**62, 2**62, ())] * REQUESTS_MAX)

    assert len(node.log) > 1


@pytest.mark.parametrize("write", [op.put("k", "v"), op.in_space(USERS, op.delete(AUTH_ENABLED))])
def test_a_forbidden_write_does_not_enter_the_log(node, write):
    node.send(ANN, Login(1, "ann", SECRET.hex()))
    ((_, response),) = node.send(ANN, WriteRequest(9, 5, 5, ((0,), encode(write.command))))

    assert isinstance(response, ErrorResponse)
    assert (response.code, response.number, node.log) == (ErrorCode.PERMISSION_DENIED, 6, [])


def test_reads_admitted_before_authentication_was_enabled_are_asked_to_log_in(node):
    node.send(OTHER, Login(1, "", OPERATOR_SECRET.hex()))
    change(node, 1, 5, op.in_space(USERS, op.delete(AUTH_ENABLED)), OTHER)
    assert node.send(ANN, get(1, b"k"), open_watch(2, read_changes(after=1))) == []

    responses = change(node, 1, 6, op.in_space(USERS, op.put(AUTH_ENABLED, b"")), OTHER)
    responses += node.confirm_reads(node.machine.applied_index)

    watch, read = (each for client, each in responses if client == ANN)
    assert watch.updates[0].code == read.code == ErrorCode.UNAUTHENTICATED
