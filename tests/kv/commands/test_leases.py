"""The lease commands, and expiry on the replicated clock."""

import pytest

from kvorum.kv.clerk.op import (
    Request,
    append,
    create_space,
    get,
    grant,
    in_space,
    increment,
    keep_alive,
    lookup,
    put,
    revoke,
    time_to_live,
)
from kvorum.kv.clerk.op.requests import list_leases
from kvorum.kv.commands.command import Key, Rejected, Value
from kvorum.kv.commands.put import KEEP_LEASE, KEEP_VALUE, PutWithOptions
from kvorum.messages.errors import ErrorCode


def leased(key: bytes, lease: int, ttl_ms: int = 0, options: int = 0) -> Request[int]:
    return Request(PutWithOptions(Key(key), Value(b"new"), lease, ttl_ms, options))


def test_expiry_deletes_the_attached_keys_of_all_spaces_in_one_revision(model, do):
    do(create_space("jobs"))
    lease, other = do(grant(10)), do(grant(20))
    for request in (
        leased(b"a", lease),
        leased(b"b", lease),
        in_space(b"jobs", leased(b"c", lease)),
    ):
        do(request)
    do(leased(b"b", other))
    before = model.revision

    model.advance_clock(9_999)
    assert do(get("a")) == b"new"
    model.advance_clock(1)

    assert (do(get("a", None)), do(in_space(b"jobs", get("c", None)))) == (None, None)
    assert (do(get("b")), model.revision) == (b"new", before + 1)
    assert do(list_leases()) == [other]


def test_renewal_resets_the_ttl_but_does_not_revive_an_expired_lease(model, do):
    lease = do(grant(10))
    do(leased(b"a", lease))
    for _ in range(3):
        model.advance_clock(9_000)
        assert do(keep_alive(lease, 5)) == [True, False]

    assert do(time_to_live(lease)) == (10, 10, [b"a"])
    model.advance_clock(10_000)

    assert do(keep_alive(lease)) == [False]
    assert do(time_to_live(lease)) is None
    with pytest.raises(Rejected) as rejected:
        do(leased(b"a", lease))
    assert rejected.value.code == ErrorCode.LEASE_NOT_FOUND


def test_new_leader_resets_all_leases(model, do):
    """Clients could not renew while there was no leader."""
    lease = do(grant(10))
    model.advance_clock(9_000)

    model.renew_all()
    model.advance_clock(9_000)

    assert do(time_to_live(lease)) == (10, 1, [])


def test_revoke_deletes_keys_and_an_existing_id_is_not_granted_again(do):
    assert do(grant(10, lease=7)) == 7
    do(leased(b"a", 7))
    assert do(grant(99, lease=7)) == 0
    assert do(time_to_live(7)).ttl == 10
    assert [do(grant(10)) for _ in range(7)] == [1, 2, 3, 4, 5, 6, 8]

    assert (do(revoke(7)), do(revoke(7)), do(get("a", None))) == (True, False, None)


def test_put_options_keep_the_value_or_the_lease(do):
    do(grant(10, lease=1))
    do(grant(10, lease=2))
    do(put("a", "old"))

    def stored():
        item = do(lookup("a"))
        return item.value, item.lease

    do(leased(b"a", 1, options=KEEP_VALUE))
    assert stored() == (b"old", 1)
    do(leased(b"a", 2, options=KEEP_LEASE))
    assert stored() == (b"new", 1)
    do(append("a", "er"))
    assert stored() == (b"newer", 1)
    do(put("a", "5"))
    assert stored() == (b"5", 0)
    do(leased(b"a", 1, options=KEEP_VALUE))
    do(increment("a"))
    assert stored() == (b"6", 1)
    with pytest.raises(Rejected) as rejected:
        do(leased(b"none", 1, options=KEEP_VALUE))
    assert rejected.value.code == ErrorCode.KEY_NOT_FOUND


def test_invalid_ttl_is_rejected():
    for ttl in (0, -1, 10**10):
        with pytest.raises(ValueError, match="seconds"):
            grant(ttl)
