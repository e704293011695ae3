"""Permission checks while operations are applied."""

import pickle
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from kvorum.kv.auth import Guard
from kvorum.kv.clerk import op
from kvorum.kv.clerk.op import Request
from kvorum.kv.clerk.op.admin import compact, remove_member, transfer_leadership
from kvorum.kv.clerk.op.requests import list_leases, renew_leases
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key, Name
from kvorum.kv.commands.pins import PinLease
from kvorum.kv.commands.sequences import DeleteFirst, MoveFirst, PutStamped
from kvorum.kv.state.machine import StateMachine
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
from tests.kv.conftest import values_of
from tests.kv.state.conftest import apply, read, write

ROLES = {
    b"reader": (Permission(READ, b"", b"a", b"b"),),
    b"writer": (Permission(WRITE, b"", b"a", b"b"), Permission(WRITE, b"other")),
    b"admin": (Permission(ADMIN, None),),
}
NAMES = {b"rita": (b"reader",), b"walt": (b"writer",), b"both": (b"reader", b"writer")}


class Cluster:
    """A state machine with authentication enabled and a few users."""

    def __init__(self, machine) -> None:
        self.machine = machine
        self._number = 0
        users = {**NAMES, b"ada": (b"admin",)}
        self.run(OPERATOR, op.create_space(USERS), op.create_space("other"))
        records = {
            USER_PREFIX + name: encode_user(User("", (), roles)) for name, roles in users.items()
        }
        records |= {ROLE_PREFIX + role: encode_role(allows) for role, allows in ROLES.items()}
        self.writes = [op.in_space(USERS, op.put(key, value)) for key, value in records.items()]
        self.run(OPERATOR, *self.writes, op.put("a/1", "x"), op.put("c/1", "y"))
        self.run(OPERATOR, op.in_space(USERS, op.put(AUTH_ENABLED, "")))

    def run(self, user: bytes | None, *requests: Request[Any]) -> list[int]:
        """Apply the requests as `user`, and return their error codes."""
        first = self._number + 1
        request = write(first, *(request.command for request in requests), acknowledged_below=first)
        (response,) = apply(self.machine, replace(request, user=user))
        if isinstance(response, ErrorResponse):
            return [response.code]
        self._number += len(requests)
        return [result.code for result in response.batches[0].results] or [0] * len(requests)


@pytest.fixture
def cluster(machine):
    return Cluster(machine)


DENIED = ErrorCode.PERMISSION_DENIED


def sequence(command, *fields: object):
    return Request(command(*fields))


@pytest.mark.parametrize(
    ("request_", "allowed"),
    [
        pytest.param(op.put("a/2", "v"), {b"walt", b"both"}, id="put"),
        pytest.param(op.put("c/1", "v"), set(), id="put elsewhere"),
        pytest.param(op.append("a/1", "v"), {b"walt", b"both"}, id="append"),
        pytest.param(op.delete("a/1"), {b"walt", b"both"}, id="delete"),
        pytest.param(op.delete_prefix("a/"), {b"walt", b"both"}, id="a range"),
        pytest.param(op.delete_prefix(""), set(), id="a wider range"),
        pytest.param(sequence(MoveFirst, b"a", b"b", b"a/2", 1), {b"both"}, id="move"),
        pytest.param(sequence(MoveFirst, b"c", b"d", b"a/2", 1), set(), id="move from elsewhere"),
        pytest.param(sequence(MoveFirst, b"a", b"b", b"c/2", 1), set(), id="move to elsewhere"),
        pytest.param(sequence(DeleteFirst, b"a", b"b", 1), {b"walt", b"both"}, id="the first"),
        pytest.param(sequence(PutStamped, b"a/", (), b""), {b"walt", b"both"}, id="stamped"),
        pytest.param(sequence(PutStamped, b"a/", (), b"1"), {b"both"}, id="stamped unless"),
        pytest.param(sequence(PutStamped, b"c/", (), b""), set(), id="stamped elsewhere"),
        pytest.param(op.increment("a/n"), {b"both"}, id="increment"),
        pytest.param(op.put("a/1", "v", ttl=9), {b"walt", b"both"}, id="with a TTL"),
        pytest.param(op.txn(then=[op.get("a/1")]), {b"rita", b"both"}, id="a read inside"),
        pytest.param(op.txn([op.exists("a/1")]), {b"rita", b"both"}, id="a compare"),
        pytest.param(op.txn([op.exists("c/1")]), set(), id="a compare elsewhere"),
        pytest.param(op.in_space("other", op.put("c", "v")), {b"walt", b"both"}, id="a space"),
        pytest.param(op.in_space(USERS, op.put(USER_PREFIX + b"eve", "")), set(), id="the users"),
        pytest.param(compact(2), set(), id="compact"),
        pytest.param(transfer_leadership(2), set(), id="lead"),
        pytest.param(remove_member(2), set(), id="members"),
        pytest.param(op.create_space("new"), set(), id="create a space"),
        pytest.param(op.drop_space("other"), set(), id="drop a space"),
        pytest.param(op.drop_space(USERS), set(), id="drop the users"),
    ],
)
def test_users_may_do_only_what_their_roles_allow(cluster, request_, allowed):
    before = cluster.machine.revision
    for user in (*NAMES, b"nobody"):
        if user not in allowed:
            assert cluster.run(user, request_) == [DENIED], user
    assert cluster.machine.revision == before
    for user in sorted(allowed):
        assert cluster.run(user, request_) == [ErrorCode.OK], user
    assert cluster.run(b"ada", request_) == [ErrorCode.OK]


def test_a_partly_permitted_transaction_changes_nothing(cluster):
    both = op.txn(then=[op.put("a/1", "changed"), op.put("c/1", "changed")])

    assert cluster.run(b"walt", both) == [DENIED]
    assert values_of(cluster.machine.keyspaces[0]) == {b"a/1": b"x", b"c/1": b"y"}


def test_an_unauthenticated_write_can_be_retried_with_the_same_sequence_number(cluster):
    assert cluster.run(None, op.put("a/1", "v")) == [ErrorCode.UNAUTHENTICATED]
    assert cluster.run(b"walt", op.put("a/1", "v")) == [ErrorCode.OK]


def test_a_role_change_applies_to_the_next_operation_unless_it_is_rolled_back(cluster):
    promote = op.in_space(USERS, op.put(USER_PREFIX + b"ada", encode_user(User("", (), ()))))
    undone = op.txn(then=[promote, op.increment("a/1")])  # the value is not a number

    assert cluster.run(b"ada", undone, compact(2)) == [ErrorCode.NOT_A_NUMBER, ErrorCode.OK]
    assert cluster.run(b"ada", promote, compact(3)) == [ErrorCode.OK, DENIED]


def test_an_expired_user_record_invalidates_the_cache(cluster):
    record = encode_user(User("", (), (b"writer",)))
    cluster.run(OPERATOR, op.in_space(USERS, op.put(USER_PREFIX + b"guest", record, ttl=1)))
    assert cluster.run(b"guest", op.put("a/1", "y")) == [ErrorCode.OK]
    assert cluster.machine.auth.user(b"guest")

    apply(cluster.machine, elapsed_ms=1_001)

    assert cluster.run(b"guest", op.put("a/1", "z")) == [ErrorCode.PERMISSION_DENIED]
    assert cluster.machine.auth.user(b"guest") is None


def test_made_up_space_names_do_not_grow_the_guard():
    guard = Guard([Permission(WRITE, None, b"a", b"b"), Permission(WRITE, b"other")])
    sizes = set()
    for space in (b"x", b"y", b"z"):
        assert guard.allows(WRITE, space, b"a", b"b") and not guard.allows(WRITE, space, b"c", b"d")
        sizes.add(len(pickle.dumps(guard)))
    assert len(sizes) == 1


def test_revoking_a_lease_requires_write_permission_for_all_its_keys(cluster):
    cluster.run(OPERATOR, op.grant(60, lease=5), op.put("a/l", "", lease=5))
    assert cluster.run(b"rita", op.revoke(5)) == [DENIED]
    cluster.run(OPERATOR, op.put("c/l", "", lease=5))
    assert cluster.run(b"both", op.revoke(5)) == [DENIED]
    cluster.run(OPERATOR, op.delete("c/l"))
    assert cluster.run(b"both", op.revoke(5)) == [ErrorCode.OK]


@pytest.mark.parametrize("request_", [op.keep_alive(5), op.revoke(5)], ids=["renew", "revoke"])
@pytest.mark.parametrize("user", [b"rita", b"ada", OPERATOR])
def test_only_its_owner_or_an_administrator_controls_an_empty_lease(cluster, request_, user):
    cluster.run(b"rita", op.grant(60, lease=5))
    machine = cluster.machine
    cluster.machine = StateMachine(machine.keyspaces, machine.applied, machine.meta())

    assert cluster.run(b"both", request_) == [DENIED]
    assert cluster.run(user, request_) == [ErrorCode.OK]


def test_an_owner_can_revoke_a_lease_with_keys_that_it_may_not_write(cluster):
    cluster.run(b"rita", op.grant(60, lease=5))
    cluster.run(OPERATOR, op.put("c/l", "", lease=5))

    assert cluster.run(b"rita", op.revoke(5)) == [ErrorCode.OK]
    assert b"c/l" not in values_of(cluster.machine.keyspaces[0])


def test_a_denied_revocation_restores_the_keys_that_it_had_deleted(cluster):
    puts = [op.put(f"a/l{number}", "", lease=5) for number in range(600)]
    cluster.run(OPERATOR, op.grant(60, lease=5), *puts, op.put("c/l", "", lease=5))
    before = values_of(cluster.machine.keyspaces[0])

    assert cluster.run(b"both", op.revoke(5)) == [DENIED]

    assert values_of(cluster.machine.keyspaces[0]) == before
    assert cluster.run(OPERATOR, op.revoke(5)) == [ErrorCode.OK]
    assert len(values_of(cluster.machine.keyspaces[0])) == 2


@pytest.mark.parametrize(
    ("last_key", "count", "code"),
    [("a/z", 100, ErrorCode.OK), ("a/z", 101, DENIED), ("c/z", 2, DENIED)],
)
def test_a_user_who_may_write_the_keys_of_a_small_lease_can_renew_it(
    cluster, last_key, count, code
):
    keys = [*(f"a/l{number}" for number in range(count - 1)), last_key]
    cluster.run(OPERATOR, op.grant(60, lease=5), *(op.put(key, "", lease=5) for key in keys))

    assert cluster.run(b"both", op.keep_alive(5)) == [code]


def test_anyone_can_renew_a_lease_that_was_granted_without_a_login(cluster):
    cluster.run(OPERATOR, op.in_space(USERS, op.delete(AUTH_ENABLED)))
    cluster.run(None, op.grant(60, lease=5))
    cluster.run(OPERATOR, op.in_space(USERS, op.put(AUTH_ENABLED, "")))

    assert cluster.run(b"rita", op.keep_alive(5), op.revoke(5)) == [ErrorCode.OK] * 2


def test_the_users_space_has_its_own_revisions(cluster):
    machine = cluster.machine
    keys, users = machine.revision, machine.users_revision
    user, key = op.in_space(USERS, op.put("x", "1")), op.put("x", "1")

    cluster.run(OPERATOR, user, user, op.txn(then=[user, key]), compact(keys + 1))

    assert (machine.revision, machine.users_revision) == (keys + 1, users + 3)
    lookup = op.in_space(USERS, op.lookup("x", revision=users + 2))
    assert read(machine, encode(lookup.command))[:3] == (users + 1, users + 2, 2)


def test_users_cannot_attach_keys_to_another_users_lease(cluster):
    cluster.run(OPERATOR, op.grant(60, lease=5), op.put("c/l", "", lease=5))
    assert cluster.run(b"walt", op.put("a/l", "", lease=5)) == [DENIED]

    cluster.run(OPERATOR, op.delete("c/l"))
    assert cluster.run(b"walt", op.put("a/l", "", lease=5)) == [ErrorCode.OK]


def test_chosen_lease_ids_never_collide_with_allocated_ones(cluster):
    """Following a chosen ID would repeat the same IDs in every cluster where it is chosen."""
    cluster.run(b"rita", op.grant(60, lease=2), op.grant(60, lease=2**63 - 1))

    cluster.run(b"walt", op.grant(60), op.grant(60))

    assert read(cluster.machine, encode(list_leases().command)) == (1, 2, 3, 2**63 - 1)


@pytest.mark.parametrize("damaged", [USER_PREFIX + b"ada", ROLE_PREFIX + b"admin"])
def test_a_malformed_user_or_role_grants_nothing(cluster, damaged):
    cluster.run(OPERATOR, op.in_space(USERS, op.put(damaged, b"\xc1")))

    assert cluster.run(b"ada", op.put("a/1", "v")) == [DENIED]


def test_anonymous_writes_succeed_once_authentication_is_disabled(cluster):
    cluster.run(OPERATOR, op.in_space(USERS, op.delete(AUTH_ENABLED)))

    assert cluster.run(None, op.put("c/1", "v")) == [ErrorCode.OK]


KEYS = st.binary(max_size=2)
RANGES = st.tuples(KEYS, KEYS)


@given(st.lists(RANGES, max_size=5), RANGES)
def test_a_range_is_allowed_exactly_if_the_permissions_together_cover_it(allowed, requested):
    guard = Guard(Permission(READ, None, *pair) for pair in allowed)
    start, end = requested
    # Permissions change only at the bounds, so testing the bounds covers all keys between them.
    bounds = {start, end, *(bound for pair in allowed for bound in pair)}
    inside = [key for key in bounds if key >= start and (not end or key < end)]
    expected = all(
        any(key >= low and (not high or key < high) for low, high in allowed) for key in inside
    )
    if inside and (not end or start < end):
        assert guard.allows(READ, b"", start, end) == expected
    assert not guard.allows(WRITE, b"", start, end) or not inside


def test_sharded_keys_protect_their_lease_like_other_keys(cluster):
    def pin(lease, key):
        return Request[int](PinLease(lease, Key(key), Name(b"big")))

    role = encode_role((Permission(WRITE, None, b"a", b"b"),))
    cluster.run(OPERATOR, op.in_space(USERS, op.put(ROLE_PREFIX + b"writer", role)))
    cluster.run(b"ada", op.create_space("big", sharded=True), *[op.grant(60)] * 3, pin(3, b"c"))
    assert cluster.run(b"walt", pin(1, b"a1"), pin(1, b"a2"), pin(2, b"a")) == [0, 0, 0]
    cluster.run(b"ada", pin(2, b"c"))

    for request in (
        pin(1, b"c"),
        pin(3, b"a"),
        op.put("a", "", lease=3),
        renew_leases(2),
        op.revoke(2),
    ):
        assert cluster.run(b"walt", request) == [DENIED]
    assert cluster.run(b"walt", op.txn(then=[op.time_to_live(1)])) == [DENIED]
    assert cluster.run(b"walt", renew_leases(1), op.revoke(1)) == [0, 0]
