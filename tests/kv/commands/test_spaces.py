"""Spaces: separate sets of keys that share one revision."""

from typing import Any

import pytest

from kvorum.kv.clerk.op import (
    Request,
    append,
    create_space,
    delete,
    drop_space,
    get,
    in_space,
    lookup,
    page,
    put,
    spaces,
    txn,
)
from kvorum.kv.commands.command import Rejected
from kvorum.kv.commands.transaction import Compare
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import SPACES_MAX


def test_each_space_has_its_own_keys(do):
    assert do(create_space("jobs"))
    do(put("k", "default"))

    assert do(in_space(b"jobs", get("k", None))) is None
    do(in_space(b"jobs", put("k", "job")))

    assert (do(get("k")), do(in_space(b"jobs", get("k")))) == (b"default", b"job")
    assert [item.value for item in do(in_space(b"jobs", page())).items] == [b"job"]


def test_all_spaces_share_one_revision(do):
    do(create_space("jobs"))

    revisions = do(put("k", "")), do(in_space(b"jobs", put("k", ""))), do(put("k", ""))

    assert revisions == (3, 4, 5)
    assert do(in_space(b"jobs", lookup("k"))).mod_revision == 4


def test_create_of_an_existing_space_changes_nothing(do):
    assert do(create_space("jobs", history=5, value_bytes_max=10))
    assert not do(create_space("jobs"))

    assert do(spaces()) == [("jobs", 2, 5, 10, None, 0, False)]


def test_recreated_space_is_empty(do):
    do(create_space("jobs"))
    do(in_space(b"jobs", put("k", "v")))

    assert do(drop_space("jobs"))

    assert not do(drop_space("jobs"))
    with pytest.raises(Rejected) as rejected:
        do(in_space(b"jobs", get("k")))
    assert rejected.value.code == ErrorCode.SPACE_NOT_FOUND
    assert do(create_space("jobs"))
    assert do(in_space(b"jobs", get("k", None))) is None


def test_history_of_a_dropped_space_is_unreadable(do):
    """A scan would otherwise mix the keys of two spaces."""
    do(create_space("jobs"))
    revision = do(in_space(b"jobs", put("k", "v")))
    do(drop_space("jobs"))
    create_revision = do(put("k", "")) + 1
    do(create_space("jobs"))

    with pytest.raises(Rejected) as rejected:
        do(in_space(b"jobs", page(revision=revision)))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.COMPACTED, create_revision)


def test_space_limits_its_history(do):
    do(create_space("jobs", history=1))
    do(in_space(b"jobs", put("k", "1")))
    revision = do(in_space(b"jobs", put("k", "2")))

    assert do(in_space(b"jobs", get("k", revision=revision - 1))) == b"1"
    do(put("other", ""))

    with pytest.raises(Rejected) as rejected:
        do(in_space(b"jobs", get("k", revision=revision - 1)))
    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.COMPACTED, revision)


def test_space_limits_its_value_size(do):
    do(create_space("flags", value_bytes_max=2))
    do(in_space(b"flags", put("k", "12")))

    for too_long in (put("k", "123"), append("k", "3")):
        with pytest.raises(Rejected) as rejected:
            do(in_space(b"flags", too_long))
        assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_LARGE, 2)


def test_transaction_can_span_and_create_spaces(do):
    do(create_space("new"))
    do(in_space(b"new", put("job", "1")))
    is_new = Compare(1, 0, b"job", b"job\0", 1, b"new")
    move: list[Request[Any]] = [
        in_space(b"new", delete("job")),
        create_space("done"),
        in_space(b"done", put("job", "1")),
        put("moved", "1"),
    ]

    assert do(txn([is_new], move)).succeeded

    assert not do(txn([is_new], move)).succeeded
    assert (
        do(in_space(b"done", lookup("job"))).create_revision
        == do(lookup("moved")).create_revision
        == 4
    )


def test_rejected_transaction_is_rolled_back_in_every_space(do):
    do(create_space("a"))
    parts: list[Request[Any]] = [
        put("k", "v"),
        in_space(b"", put("k", "v")),
        drop_space("a"),
        in_space(b"nowhere", put("k", "v")),
    ]

    with pytest.raises(Rejected):
        do(in_space(b"a", txn(then=parts)))

    assert (do(get("k", None)), do(in_space(b"a", get("k", None)))) == (None, None)


def test_number_of_spaces_is_limited(do):
    for number in range(1, SPACES_MAX):
        assert do(create_space(f"{number}"))

    with pytest.raises(Rejected) as rejected:
        do(create_space("another"))

    assert (rejected.value.code, rejected.value.limit) == (
        ErrorCode.TOO_MANY_SPACES,
        SPACES_MAX - 1,
    )


@pytest.mark.parametrize("name", ["", "n" * 65])
def test_space_name_must_have_1_to_64_bytes(name):
    with pytest.raises(ValueError, match="name"):
        create_space(name)
