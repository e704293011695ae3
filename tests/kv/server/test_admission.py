"""kv/server/admission.py: which user speaks over which connection."""

import pytest

from kvorum.client.users import SECRET_BYTES
from kvorum.kv.client import op
from kvorum.kv.commands import encode
from kvorum.kv.server.admission import FAILURES_MAX, SECOND_MS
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
from kvorum.messages.client import (
    STALE,
    ClientsRequest,
    ErrorResponse,
    Login,
    LoginResponse,
    ReadRequest,
    ReadResponse,
    StatusRequest,
    WriteRequest,
)
from kvorum.messages.errors import ErrorCode
from kvorum.messages.payload import REQUESTS_MAX
from tests.kv.conftest import ABOUT, LIMITS, Node, get, opening, put

ANN, OTHER = b"\0ann", b"\0eve"
SECRET, OPERATOR_SECRET = b"s" * 32, b"o" * 32
KEY, GUESS = b"k" * SECRET_BYTES, "00" * 32


@pytest.fixture
def node(monkeypatch):
    """A node that serves Ann, who may read, and the operator."""
    about = ABOUT._replace(operator_digest=digest_of(OPERATOR_SECRET))
    monkeypatch.setattr("tests.kv.conftest.ABOUT", about)
    made = Node(
        limits=LIMITS._replace(
            key_bytes_max=500, pending_bytes_max=2**24, client_requests_max=REQUESTS_MAX
        )
    )
    session = made.session()
    ann = User("salt", (digest_of(SECRET), digest_of(KEY)), (b"reader",))
    change(made, session, 1, op.create_space(USERS))
    change(made, session, 2, op.in_space(USERS, op.put(USER_PREFIX + b"ann", encode_user(ann))))
    role = encode_role((Permission(READ, None),))
    change(made, session, 3, op.in_space(USERS, op.put(ROLE_PREFIX + b"reader", role)))
    change(made, session, 4, op.in_space(USERS, op.put(AUTH_ENABLED, b"")))
    return made


def change(node, session, number, request, client=b"clerk"):
    """Do something; the answers."""
    return node.run(client, put(session, number)._replace(operations=(encode(request.command),)))


def test_strangers_are_told_to_log_in(node):
    """Whatever they ask for but how the node is; and a connection speaks for itself only."""
    assert node.says(ANN, Login(1, "ann", SECRET.hex())) == [(ANN, LoginResponse(1, "ann", ""))]

    for request in (get(5, b"k"), get(5, b"k", level=STALE), opening(5, 9), put(9, 5)):
        ((_, answer),) = node.says(OTHER, request)
        assert isinstance(answer, ErrorResponse)
        assert (answer.code, answer.number) == (ErrorCode.UNAUTHENTICATED, 5)
    for client in (OTHER, ANN):  # names of keys, and Ann may not read all of them
        ((_, answer),) = node.says(client, ClientsRequest(5))
        assert (answer.reason, answer.number) == (ErrorCode.PERMISSION_DENIED, 5)
    assert node.says(OTHER, StatusRequest(6)) == []  # Raft is asked for the marks
    assert node.says(ANN, get(7, b"k", level=STALE)) == [(ANN, ReadResponse(7, 5, 0, (None,)))]


def test_the_operator_may_do_everything(node):
    """Who has the cluster's key is never locked out."""
    node.says(OTHER, Login(1, "", OPERATOR_SECRET.hex()))

    change(node, 1, 5, op.in_space(USERS, op.delete(AUTH_ENABLED)), OTHER)

    answer = ReadResponse(1, 6, 0, (None,))
    assert node.says(b"anybody", get(1, b"k", level=STALE)) == [(b"anybody", answer)]


def test_the_operator_may_speak_for_a_user(node):
    """With its rights: a gateway knows clients by their certificates. Nobody is no user."""
    assert node.says(OTHER, Login(1, "ann", OPERATOR_SECRET.hex())) == [
        (OTHER, LoginResponse(1, "ann", ""))
    ]
    assert node.says(OTHER, get(7, b"k", level=STALE)) == [(OTHER, ReadResponse(7, 5, 0, (None,)))]
    ((_, answer),) = node.says(ANN, Login(1, "nobody", OPERATOR_SECRET.hex()))
    assert answer.reason == ErrorCode.INVALID_CREDENTIALS


@pytest.mark.parametrize("secret", ["", "00", "no digits", SECRET.hex() + "00"])
@pytest.mark.parametrize("user", ["ann", "nobody", ""])
def test_a_wrong_secret_logs_nobody_in(node, user, secret):
    """Nor does a question for the salt, which tells nobody who is a user."""
    ((_, answer),) = node.says(OTHER, Login(1, user, secret))

    if secret:
        assert answer == ErrorResponse(0, 1, ErrorCode.INVALID_CREDENTIALS, "")
    else:
        assert answer == LoginResponse(1, "", answer.salt) and answer.salt
        assert node.says(OTHER, Login(1, user, secret)) == [(OTHER, answer)]
    ((_, answer),) = node.says(OTHER, get(2, b"k"))
    assert answer.reason == ErrorCode.UNAUTHENTICATED


def test_guesses_are_slowed_down(node):
    """Also the right one would not be recognised among them."""
    guesses = [Login(number, "ann", GUESS) for number in range(FAILURES_MAX)]
    node.says(OTHER, *guesses)

    assert node.says(ANN, Login(1, "ann", SECRET.hex()))[0][1].reason == ErrorCode.OVERLOADED
    node.now_ms += SECOND_MS
    node.turn()
    assert node.says(ANN, Login(1, "ann", SECRET.hex())) == [(ANN, LoginResponse(1, "ann", ""))]


def test_logins_end_when_the_node_disconnects_all(node):
    """Its next socket may give the same names to other clients."""
    node.says(ANN, Login(1, "ann", SECRET.hex()))

    node.server.on_disconnected()

    assert node.says(ANN, get(2, b"k"))[0][1].reason == ErrorCode.UNAUTHENTICATED


def test_a_connection_ends_with_the_secret_that_it_has_used(node):
    """A key that was stolen is worth nothing once it is revoked."""
    node.says(ANN, Login(1, "ann", SECRET.hex()))
    node.says(OTHER, Login(1, "", OPERATOR_SECRET.hex()))
    other = encode_user(User("salt", (digest_of(b"new"),), (b"reader",)))

    change(node, 1, 5, op.in_space(USERS, op.put(USER_PREFIX + b"ann", other)), OTHER)

    assert node.says(ANN, get(2, b"k"))[0][1].reason == ErrorCode.UNAUTHENTICATED


def test_a_user_may_ask_for_a_read_of_a_later_version(node):
    """It is told so, as everybody is, and the node goes on."""
    node.says(ANN, Login(1, "ann", SECRET.hex()))

    ((_, answer),) = node.says(ANN, ReadRequest(2, STALE, ((90,),)))

    assert answer.values == ((ErrorCode.UNSUPPORTED, 0),)


@pytest.mark.parametrize(("user", "secret"), [("", OPERATOR_SECRET), ("ann", KEY)])
def test_guesses_lock_out_neither_the_operator_nor_keys(node, user, secret):
    """Nobody can guess these, so nothing has to slow them down."""
    node.says(OTHER, *[Login(1, user, GUESS)] * FAILURES_MAX)

    assert node.says(ANN, Login(1, user, secret.hex())) == [(ANN, LoginResponse(1, user, ""))]


def test_guesses_do_not_tell_who_is_a_user(node):
    """They are slowed down for every name."""
    known, unknown = ([Login(1, name, GUESS)] * (FAILURES_MAX + 1) for name in ("ann", "nobody"))

    assert node.says(OTHER, *known) == node.says(OTHER, *unknown)


def test_the_name_of_a_user_counts_in_the_size_of_an_entry(node):
    """The log repeats it with each request, and an entry that is too long would end the leader."""
    name, user = "n" * 490, encode_user(User("", (digest_of(KEY),), ()))
    node.says(OTHER, Login(1, "", OPERATOR_SECRET.hex()))
    change(node, 1, 5, op.in_space(USERS, op.put(USER_PREFIX + name.encode(), user)), OTHER)
    node.says(ANN, Login(1, name, KEY.hex()))

    node.says(ANN, *[WriteRequest(2**62, 2**62, 2**62, ())] * REQUESTS_MAX)

    assert len(node.log) > 1


@pytest.mark.parametrize("write", [op.put("k", "v"), op.in_space(USERS, op.delete(AUTH_ENABLED))])
def test_a_forbidden_write_does_not_enter_the_log(node, write):
    """Ann may only read."""
    node.says(ANN, Login(1, "ann", SECRET.hex()))
    ((_, answer),) = node.says(ANN, WriteRequest(9, 5, 5, ((0,), encode(write.command))))

    assert isinstance(answer, ErrorResponse)
    assert (answer.code, answer.number, node.log) == (ErrorCode.PERMISSION_DENIED, 6, [])
