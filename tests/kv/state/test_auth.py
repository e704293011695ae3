"""kv/auth.py: what users may do, at each revision alike on every server."""

import pickle
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.kv.auth import Guard
from kvorum.kv.client import op
from kvorum.kv.client.op import Request
from kvorum.kv.commands import encode
from kvorum.kv.state.leases import ALLOCATED_ID_MAX
from kvorum.messages.access import (
    ADMIN,
    AUTH_ENABLED,
    OPERATOR,
    READ,
    ROLE_PREFIX,
    USER_PREFIX,
    USERS,
    WRITE,
    Permission,
    User,
    encode_role,
    encode_user,
)
from kvorum.messages.client import ErrorResponse
from kvorum.messages.errors import ErrorCode
from kvorum.messages.payload import UserExecution
from tests.kv.conftest import values_of
from tests.kv.state.conftest import apply, write

ROLES = {
    b"reader": (Permission(READ, b"", b"a", b"b"),),
    b"writer": (Permission(WRITE, b"", b"a", b"b"), Permission(WRITE, b"other")),
    b"admin": (Permission(ADMIN, None),),
}
NAMES = {b"rita": (b"reader",), b"walt": (b"writer",), b"both": (b"reader", b"writer")}


class Cluster:
    """A machine that serves only known users, and what they do."""

    def __init__(self, machine) -> None:
        self.machine = machine
        self._number = 0
        users = {**NAMES, b"ada": (b"admin",)}
        self.does(OPERATOR, op.create_space(USERS), op.create_space("other"))
        records = {
            USER_PREFIX + name: encode_user(User("", (), roles)) for name, roles in users.items()
        }
        records |= {ROLE_PREFIX + role: encode_role(allows) for role, allows in ROLES.items()}
        self.writes = [op.in_space(USERS, op.put(key, value)) for key, value in records.items()]
        self.does(OPERATOR, *self.writes, op.put("a/1", "x"), op.put("c/1", "y"))
        self.does(OPERATOR, op.in_space(USERS, op.put(AUTH_ENABLED, "")))

    def does(self, user: bytes | None, *requests: Request[Any]) -> list[int]:
        """The reasons of the results, NONE for what is done."""
        first = self._number + 1
        request = write(first, *(request.command for request in requests), below=first)
        if user is not None:
            request = UserExecution(user, *request)
        (answer,) = apply(self.machine, request)
        if isinstance(answer, ErrorResponse):
            return [answer.code]
        self._number += len(requests)
        return [result.reason for result in answer.executed[0].results] or [0] * len(requests)

    def reads(self, user: bytes, request: Request[Any]) -> object:
        """What a read returns, as in a transaction."""
        return self.machine.keys_of(user).execute(encode(request.command))


@pytest.fixture
def cluster(machine):
    """One whose operator has added some users."""
    return Cluster(machine)


NO = ErrorCode.PERMISSION_DENIED


@pytest.mark.parametrize(
    ("request_", "allowed"),
    [
        pytest.param(op.put("a/2", "v"), {b"walt", b"both"}, id="put"),
        pytest.param(op.put("c/1", "v"), set(), id="put elsewhere"),
        pytest.param(op.append("a/1", "v"), {b"walt", b"both"}, id="append"),
        pytest.param(op.delete("a/1"), {b"walt", b"both"}, id="delete"),
        pytest.param(op.delete_range("a/"), {b"walt", b"both"}, id="a range"),
        pytest.param(op.delete_range(""), set(), id="a wider range"),
        pytest.param(op.increment("a/n"), {b"both"}, id="what returns the value"),
        pytest.param(op.put("a/1", "v", ttl=9), {b"walt", b"both"}, id="with a lease"),
        pytest.param(op.txn(then=[op.get("a/1")]), {b"rita", b"both"}, id="a read inside"),
        pytest.param(op.txn([op.exists("a/1")]), {b"rita", b"both"}, id="a compare"),
        pytest.param(op.txn([op.exists("c/1")]), set(), id="a compare elsewhere"),
        pytest.param(op.in_space("other", op.put("c", "v")), {b"walt", b"both"}, id="a space"),
        pytest.param(op.in_space(USERS, op.put(USER_PREFIX + b"eve", "")), set(), id="the users"),
        pytest.param(op.compact(2), set(), id="compact"),
        pytest.param(op.lead(2), set(), id="lead"),
        pytest.param(op.remove_member(2), set(), id="members"),
        pytest.param(op.create_space("new"), set(), id="create a space"),
        pytest.param(op.drop_space("other"), set(), id="drop a space"),
        pytest.param(op.drop_space(USERS), set(), id="drop the users"),
    ],
)
def test_users_do_what_their_roles_allow(cluster, request_, allowed):
    """What is not allowed changes nothing; administrators and the operator may do it all."""
    before = cluster.machine.revision
    for user in (*NAMES, b"nobody"):
        if user not in allowed:
            assert cluster.does(user, request_) == [NO], user
    assert cluster.machine.revision == before
    for user in sorted(allowed):
        assert cluster.does(user, request_) == [ErrorCode.OK], user
    assert cluster.does(b"ada", request_) == [ErrorCode.OK]


def test_a_transaction_that_is_allowed_in_part_changes_nothing(cluster):
    """All or nothing."""
    both = op.txn(then=[op.put("a/1", "changed"), op.put("c/1", "changed")])

    assert cluster.does(b"walt", both) == [NO]
    assert values_of(cluster.machine.store) == {b"a/1": b"x", b"c/1": b"y"}


def test_who_is_not_known_is_told_to_log_in(cluster):
    """And nothing of the request counts, so that it can be sent again."""
    assert cluster.does(None, op.put("a/1", "v")) == [ErrorCode.UNAUTHENTICATED]
    assert cluster.does(b"walt", op.put("a/1", "v")) == [ErrorCode.OK]


def test_a_change_of_roles_holds_for_the_next_operation(cluster):
    """Also within one entry of the log, and also if the change itself is taken back."""
    promote = op.in_space(USERS, op.put(USER_PREFIX + b"ada", encode_user(User("", (), ()))))
    undone = op.txn(then=[promote, op.increment("a/1")])  # its value is no number

    assert cluster.does(b"ada", undone, op.compact(2)) == [ErrorCode.NOT_A_NUMBER, ErrorCode.OK]
    assert cluster.does(b"ada", promote, op.compact(3)) == [ErrorCode.OK, NO]


def test_a_user_ends_with_the_lease_of_its_record(cluster):
    """No operation changes the users then, and still the machine must forget what it has cached."""
    record = encode_user(User("", (), (b"writer",)))
    cluster.does(OPERATOR, op.in_space(USERS, op.put(USER_PREFIX + b"guest", record, ttl=1)))
    assert cluster.does(b"guest", op.put("a/1", "y")) == [ErrorCode.OK]
    assert cluster.machine.user(b"guest")

    apply(cluster.machine, elapsed_ms=1_000)

    assert cluster.does(b"guest", op.put("a/1", "z")) == [ErrorCode.PERMISSION_DENIED]
    assert cluster.machine.user(b"guest") is None


def test_invented_spaces_take_no_memory():
    """A guard lives until the users change, and a client may name any space in a write."""
    guard = Guard([Permission(WRITE, None, b"a", b"b"), Permission(WRITE, b"other")])
    sizes = set()
    for space in (b"x", b"y", b"z"):
        assert guard.allows(WRITE, space, b"a", b"b") and not guard.allows(WRITE, space, b"c", b"d")
        sizes.add(len(pickle.dumps(guard)))
    assert len(sizes) == 1


def test_a_lease_ends_only_with_all_of_its_keys(cluster):
    """Who may not delete one of them may not end it."""
    cluster.does(OPERATOR, op.grant(60, 5), op.put("a/l", "", lease=5))
    assert cluster.does(b"rita", op.revoke(5)) == [NO]
    cluster.does(OPERATOR, op.put("c/l", "", lease=5))
    assert cluster.does(b"both", op.revoke(5)) == [NO]
    assert cluster.does(b"both", op.keep_alive(5)) == [ErrorCode.OK]


def test_no_user_attaches_a_key_to_the_lease_of_others(cluster):
    """They could not end it any more, or would find it full."""
    cluster.does(OPERATOR, op.grant(60, 5), op.put("c/l", "", lease=5))
    assert cluster.does(b"walt", op.put("a/l", "", lease=5)) == [NO]

    cluster.does(OPERATOR, op.delete("c/l"))
    assert cluster.does(b"walt", op.put("a/l", "", lease=5)) == [ErrorCode.OK]


def test_no_user_makes_others_share_a_lease(cluster):
    """Whichever numbers it chooses for its own."""
    cluster.does(b"rita", op.grant(60, ALLOCATED_ID_MAX - 1), op.grant(60, ALLOCATED_ID_MAX + 1))

    cluster.does(b"walt", op.grant(60), op.revoke(ALLOCATED_ID_MAX), op.grant(60), op.grant(60))

    assert sorted(lease - ALLOCATED_ID_MAX for lease in cluster.machine.leases) == [-1, 1, 2, 3]


@pytest.mark.parametrize("damaged", [USER_PREFIX + b"ada", ROLE_PREFIX + b"admin"])
def test_a_damaged_record_allows_nothing(cluster, damaged):
    """Rather too little than too much; the operator can mend it."""
    cluster.does(OPERATOR, op.in_space(USERS, op.put(damaged, b"\xc1")))

    assert cluster.does(b"ada", op.put("a/1", "v")) == [NO]


def test_without_a_limit_everybody_is_served(cluster):
    """The users stay, and count again later."""
    cluster.does(OPERATOR, op.in_space(USERS, op.delete(AUTH_ENABLED)))

    assert cluster.does(None, op.put("c/1", "v")) == [ErrorCode.OK]


KEYS = st.binary(max_size=2)
RANGES = st.tuples(KEYS, KEYS)


@given(st.lists(RANGES, max_size=5), RANGES)
def test_a_range_is_allowed_if_all_its_keys_are(allowed, asked):
    """Also where several permissions cover it together."""
    guard = Guard(Permission(READ, None, *found) for found in allowed)
    first, last = asked
    # No bound has more than two bytes: one key behind each of them stands for all in between.
    bounds = {first, last, *(bound for found in allowed for bound in found)}
    inside = [key for key in bounds if key >= first and (not last or key < last)]
    expected = all(
        any(key >= low and (not high or key < high) for low, high in allowed) for key in inside
    )
    if inside and (not last or first < last):
        assert guard.allows(READ, b"", first, last) == expected
    assert not guard.allows(WRITE, b"", first, last) or not inside
