"""Spaces: sets of keys of their own, over one revision."""

from functools import partial
from typing import Any

import pytest

from kvorum.kv.client.op import (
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
)
from kvorum.kv.client.op import txn as transaction
from kvorum.kv.commands import OPERATIONS
from kvorum.kv.commands.command import HEAVY, READ, Name, Rejected
from kvorum.kv.commands.spaces import CreateSpace, DropSpace, ListSpaces
from kvorum.kv.commands.transaction import Compare
from kvorum.kv.commands.validate import SizeLimits, Validator
from kvorum.messages.codec import CodecError
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import SPACES_MAX
from tests.kv import requests

GOLDEN = [
    (CreateSpace(Name(b"s"), 7, 8), (6, b"s", 7, 8)),
    (DropSpace(Name(b"s")), (7, b"s")),
    (ListSpaces(), (66,)),
]
"""Each operation as it travels; test_definition.py checks it."""


@pytest.fixture
def do(keys):
    """Do a request on the simplest store there is."""
    return partial(requests.do, keys)


def test_each_space_has_keys_of_its_own(do):
    """The same key may be in all of them."""
    assert do(create_space("jobs"))
    do(put("k", "home"))

    assert do(in_space(b"jobs", get("k", None))) is None
    do(in_space(b"jobs", put("k", "job")))

    assert (do(get("k")), do(in_space(b"jobs", get("k")))) == (b"home", b"job")
    assert [item.value for item in do(in_space(b"jobs", page())).items] == [b"job"]


def test_all_spaces_share_one_revision(do):
    """So what happened before what can be told, wherever it was."""
    do(create_space("jobs"))

    revisions = do(put("k", "")), do(in_space(b"jobs", put("k", ""))), do(put("k", ""))

    assert revisions == (3, 4, 5)
    assert do(in_space(b"jobs", lookup("k"))).mod_revision == 4


def test_a_space_is_created_once(do):
    """As a key is by `create`."""
    assert do(create_space("jobs", history=5, value_bytes_max=10))
    assert not do(create_space("jobs"))

    assert do(spaces()) == [("jobs", 2, 5, 10)]


def test_a_dropped_space_leaves_nothing(do):
    """Also where another one of that name is created."""
    do(create_space("jobs"))
    do(in_space(b"jobs", put("k", "v")))

    assert do(drop_space("jobs"))

    assert not do(drop_space("jobs"))
    with pytest.raises(Rejected) as rejected:
        do(in_space(b"jobs", get("k")))
    assert rejected.value.code == ErrorCode.SPACE_NOT_FOUND
    assert do(create_space("jobs"))
    assert do(in_space(b"jobs", get("k", None))) is None


def test_the_past_of_an_earlier_space_cannot_be_read(do):
    """A scan that began before would end with the keys of two spaces."""
    do(create_space("jobs"))
    begun = do(in_space(b"jobs", put("k", "v")))
    do(drop_space("jobs"))
    create_revision = do(put("k", "")) + 1
    do(create_space("jobs"))

    with pytest.raises(Rejected) as rejected:
        do(in_space(b"jobs", page(revision=begun)))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.COMPACTED, create_revision)


def test_a_space_keeps_as_much_history_as_it_was_created_with(do):
    """In revisions of the whole store, the same on every server."""
    do(create_space("jobs", history=1))
    do(in_space(b"jobs", put("k", "1")))
    revision = do(in_space(b"jobs", put("k", "2")))

    assert do(in_space(b"jobs", get("k", revision=revision - 1))) == b"1"
    do(put("other", ""))

    with pytest.raises(Rejected) as rejected:
        do(in_space(b"jobs", get("k", revision=revision - 1)))
    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.COMPACTED, revision)


def test_a_space_has_a_limit_for_its_values(do):
    """However they grow."""
    do(create_space("flags", value_bytes_max=2))
    do(in_space(b"flags", put("k", "12")))

    for too_long in (put("k", "123"), append("k", "3")):
        with pytest.raises(Rejected) as rejected:
            do(in_space(b"flags", too_long))
        assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_LARGE, 2)


def test_a_transaction_reaches_into_all_spaces(do):
    """It may also create the space that it fills."""
    do(create_space("new"))
    do(in_space(b"new", put("job", "1")))
    is_new = Compare(1, 0, b"job", b"job\0", 1, b"new")
    move: list[Request[Any]] = [
        in_space(b"new", delete("job")),
        create_space("done"),
        in_space(b"done", put("job", "1")),
        put("moved", "1"),
    ]

    assert do(transaction([is_new], move)).succeeded

    assert not do(transaction([is_new], move)).succeeded
    assert (
        do(in_space(b"done", lookup("job"))).create_revision
        == do(lookup("moved")).create_revision
        == 4
    )


def test_a_transaction_in_a_space_is_undone_everywhere(do):
    """All or nothing, whichever space an operation fails in."""
    do(create_space("a"))
    parts: list[Request[Any]] = [
        put("k", "v"),
        in_space(b"", put("k", "v")),
        drop_space("a"),
        in_space(b"nowhere", put("k", "v")),
    ]

    with pytest.raises(Rejected):
        do(in_space(b"a", transaction(then=parts)))

    assert (do(get("k", None)), do(in_space(b"a", get("k", None)))) == (None, None)


def test_there_are_not_more_spaces_than_databases(do):
    """Every node has two for each."""
    for number in range(1, SPACES_MAX):
        assert do(create_space(f"{number}"))

    with pytest.raises(Rejected) as rejected:
        do(create_space("another"))

    assert (rejected.value.code, rejected.value.limit) == (
        ErrorCode.TOO_MANY_SPACES,
        SPACES_MAX - 1,
    )


@pytest.mark.parametrize("name", ["", "n" * 65])
def test_a_name_has_1_to_64_bytes(name):
    """The home of all other keys has none."""
    with pytest.raises(ValueError, match="name"):
        create_space(name)


@pytest.mark.parametrize("number", [31, 31 + HEAVY, 31 + READ, 31 + READ + HEAVY])
def test_an_operation_hides_no_other_kind(number):
    """A write that comes as a read would change one server only."""
    inspector = Validator(OPERATIONS, SizeLimits(), number & READ)
    inside = {0: (1, b"k", b"v"), 32: (32, b"", b""), 64: (64, b"k", 0), 96: (97, b"", b"", 0)}

    for kind, operation in inside.items():
        if kind == number - 31:
            assert inspector.first_too_large(((number, b"s", operation),)) is None
        else:
            with pytest.raises(CodecError):
                inspector.first_too_large(((number, b"s", operation),))
