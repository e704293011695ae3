"""Which users and roles a restore adds."""

import pytest

from kvorum.backup.users import UserChanges, plan_changes
from kvorum.messages.access import (
    ADMIN,
    READ,
    WRITE,
    Permission,
    User,
    encode_role,
    encode_user,
)


def user(*roles: bytes, digest=b"digest"):
    return encode_user(User("salt", (digest,), roles, b"hash"))


def role(*permissions: Permission):
    return encode_role(permissions)


def reads(start=b"", end=b"", space=b"s"):
    return Permission(READ, space, start, end)


EVERYTHING = Permission(ADMIN, None)


def test_only_missing_records_are_added():
    saved = {b"role/new": role(), b"role/old": role(reads()), b"user/ann": user(b"old")}
    saved[b"user/bob"] = user(b"new", b"old")
    existing = {b"role/old": role(), b"user/ann": user(digest=b"changed"), b"user/eve": user()}

    missing, changes = plan_changes(saved, existing)

    assert missing == {b"role/new": role(), b"user/bob": user(b"new", b"old")}
    assert changes == UserChanges([b"bob"], [b"new"], {}, [b"ann", b"eve"], same_users=[])


@pytest.mark.parametrize(
    ("saved", "existing", "is_wider"),
    [
        (role(reads(), Permission(READ | WRITE, None)), role(EVERYTHING), True),
        (role(reads()), role(Permission(READ | WRITE, b"s")), True),
        (role(reads()), role(reads(space=b"other")), True),
        (role(reads(space=b"")), role(reads(space=None)), True),
        (role(reads(b"a", b"b")), role(reads(b"a")), True),
        (role(reads(b"a", b"b"), reads(b"c", b"d")), role(reads(b"a", b"d")), True),
        (None, role(reads()), True),
        (b"malformed", role(reads()), True),
        (role(EVERYTHING), role(reads(), EVERYTHING), False),
        (role(reads(space=None)), role(reads(b"a", b"b")), False),
        (role(reads(b"b", b"c"), reads(b"a", b"b", None)), role(reads(b"a", b"c")), False),
        (role(reads(), Permission(WRITE, b"s")), role(Permission(READ | WRITE, b"s")), False),
        (None, role(reads(b"b", b"a")), False),
        (role(), b"malformed", False),
    ],
)
def test_an_added_user_does_not_get_a_role_that_allows_more(saved, existing, is_wider):
    records = {b"user/ann": user(b"other", b"shared")}
    if saved is not None:
        records[b"role/shared"] = saved

    missing, changes = plan_changes(records, {b"role/shared": existing})

    assert missing == {b"user/ann": user(b"other") if is_wider else records[b"user/ann"]}
    assert changes.withheld == ({b"ann": [b"shared"]} if is_wider else {})


def test_a_resumed_restore_reports_the_roles_that_it_has_withheld():
    saved = {b"role/admin": role(), b"user/ann": user(b"admin"), b"user/root": user(b"admin")}
    existing = {b"role/admin": role(EVERYTHING), b"user/root": user(b"admin")}
    missing, first = plan_changes(saved, existing)

    remaining, second = plan_changes(saved, existing | missing)

    assert remaining == {}
    assert first.withheld == second.withheld == {b"ann": [b"admin"]}
