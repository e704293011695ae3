"""Leases end by the replicated clock, and their keys with them."""

from functools import partial

import pytest

from kvorum.kv.client.op import (
    Request,
    append,
    create_space,
    get,
    grant,
    in_space,
    increment,
    keep_alive,
    leases,
    lookup,
    put,
    revoke,
    time_to_live,
)
from kvorum.kv.client.op import txn as transaction
from kvorum.kv.commands import OPERATIONS
from kvorum.kv.commands.command import Key, Parts, Rejected, Value
from kvorum.kv.commands.leases import Grant, ListLeases, Renew, Revoke, TimeToLive
from kvorum.kv.commands.put import KEEP_LEASE, KEEP_VALUE, PutWithOptions
from kvorum.kv.commands.validate import SizeLimits, Validator
from kvorum.messages.codec import CodecError
from kvorum.messages.errors import ErrorCode
from tests.kv import requests

GOLDEN = [
    (Grant(7, 8), (8, 7, 8)),
    (Renew(Parts((7, 8))), (9, (7, 8))),
    (PutWithOptions(Key(b"k"), Value(b"v"), 7, 8, 3), (10, b"k", b"v", 7, 8, 3)),
    (Revoke(7), (34, 7)),
    (TimeToLive(7), (67, 7)),
    (ListLeases(7), (99, 7)),
]
"""Each operation as it travels; test_definition.py checks it."""


@pytest.fixture
def do(keys):
    """Do a request on the simplest store there is."""
    return partial(requests.do, keys)


def leased(key: bytes, lease: int, ttl_ms: int = 0, options: int = 0) -> Request[int]:
    """Put a key that is attached to a lease."""
    return Request(PutWithOptions(Key(key), Value(b"new"), lease, ttl_ms, options))


def test_all_keys_of_a_lease_end_in_one_revision(keys, do):
    """In whatever space they are; what was attached to another one meanwhile stays."""
    do(create_space("jobs"))
    lease, other = do(grant(10)), do(grant(20))
    for request in (
        leased(b"a", lease),
        leased(b"b", lease),
        in_space(b"jobs", leased(b"c", lease)),
    ):
        do(request)
    do(leased(b"b", other))
    before = keys.revision

    keys.pass_time(9_999)
    assert do(get("a")) == b"new"
    keys.pass_time(1)

    assert (do(get("a", None)), do(in_space(b"jobs", get("c", None)))) == (None, None)
    assert (do(get("b")), keys.revision) == (b"new", before + 1)
    assert do(leases()) == [other]


def test_a_lease_that_is_kept_alive_does_not_end(keys, do):
    """It has its full time again; one that has ended is not brought back."""
    lease = do(grant(10))
    do(leased(b"a", lease))
    for _ in range(3):
        keys.pass_time(9_000)
        assert do(keep_alive(lease, 5)) == [True, False]

    assert do(time_to_live(lease)) == (10, 10, [b"a"])
    keys.pass_time(10_000)

    assert do(keep_alive(lease)) == [False]
    assert do(time_to_live(lease)) is None
    with pytest.raises(Rejected) as rejected:
        do(leased(b"a", lease))
    assert rejected.value.code == ErrorCode.LEASE_NOT_FOUND


def test_a_new_leader_gives_leases_their_full_time(keys, do):
    """S4: clients could not reach a leader meanwhile."""
    lease = do(grant(10))
    keys.pass_time(9_000)

    keys.renew_all()
    keys.pass_time(9_000)

    assert do(time_to_live(lease)) == (10, 1, [])


def test_a_revoked_lease_ends_at_once(do):
    """Once; and a lease that exists is not granted anew."""
    assert do(grant(10, lease=7)) == 7
    do(leased(b"a", 7))
    assert do(grant(99, lease=7)) == 0
    assert do(time_to_live(7)).ttl == 10
    assert [do(grant(10)) for _ in range(7)] == list(range(8, 15))

    assert (do(revoke(7)), do(revoke(7)), do(get("a", None))) == (True, False, None)


def test_what_a_put_keeps(do):
    """The value, the lease, or neither; what only changes a value keeps the lease."""
    do(grant(10, lease=1))
    do(grant(10, lease=2))
    do(put("a", "old"))

    def found():
        item = do(lookup("a"))
        return item.value, item.lease

    do(leased(b"a", 1, options=KEEP_VALUE))
    assert found() == (b"old", 1)
    do(leased(b"a", 2, options=KEEP_LEASE))
    assert found() == (b"new", 1)
    do(append("a", "er"))
    assert found() == (b"newer", 1)
    do(put("a", "5"))
    assert found() == (b"5", 0)
    do(leased(b"a", 1, options=KEEP_VALUE))
    do(increment("a"))
    assert found() == (b"6", 1)
    with pytest.raises(Rejected) as rejected:
        do(leased(b"none", 1, options=KEEP_VALUE))
    assert rejected.value.code == ErrorCode.KEY_NOT_FOUND


def test_a_put_may_bring_its_own_lease(keys, do):
    """The short form: both or neither."""
    do(leased(b"a", 0, ttl_ms=10))
    assert do(time_to_live(1)).keys == [b"a"]

    with pytest.raises(Rejected):
        do(transaction(then=[leased(b"b", 0, ttl_ms=10), leased(b"b", 7)]))

    assert do(leases()) == [1]
    keys.pass_time(10)
    assert do(get("a", None)) is None


def test_a_lease_lasts_for_a_time():
    """And is a number."""
    for ttl in (0, -1, 10**10):
        with pytest.raises(ValueError, match="seconds"):
            grant(ttl)
    with pytest.raises(CodecError):
        Validator(OPERATIONS, SizeLimits()).first_too_large(((9, (b"7",)),))
