"""The request and compare builders."""

from typing import Any

import pytest

from kvorum import op
from kvorum.kv.clerk.op import Item, Request
from kvorum.kv.clerk.op.admin import compact
from kvorum.kv.clerk.op.requests import bind
from kvorum.kv.clerk.op.values import BYTES
from kvorum.kv.commands import encode
from kvorum.kv.commands.transaction import Compare
from kvorum.kv.commands.validate import SizeLimits, Validator
from tests.kv.requests import do, fill, values_of

COMPARES = [
    (op.value("a") == "x", Compare(0, 0, b"a", b"a\0", b"x")),
    (op.version("a") != 3, Compare(1, 1, b"a", b"a\0", 3)),
    (op.create_revision(prefix="a") < 3, Compare(2, 2, b"a", b"b", 3)),
    (op.mod_revision(start="a", end="c") > 3, Compare(3, 3, b"a", b"c", 3)),
    (op.value("a") > b"x", Compare(0, 3, b"a", b"a\0", b"x")),
    (op.exists("a"), Compare(1, 3, b"a", b"a\0", 0)),
    (op.missing(prefix="a"), Compare(1, 0, b"a", b"b", 0)),
    (op.unchanged(7, prefix="a"), Compare(5, 0, b"a", b"b", 7)),
]


@pytest.mark.parametrize(("built", "expected"), COMPARES)
def test_operators_build_the_expected_compares(built, expected):
    assert built == expected


def test_a_compare_with_the_wrong_operand_type_is_rejected_before_sending():
    with pytest.raises(TypeError, match="expected bytes or str"):
        bind(op.txn([op.value("a") == 1]), b"", BYTES)
    with pytest.raises(TypeError, match="with an int"):
        _ = op.version("a") > "1"
    with pytest.raises(ValueError, match="must not be empty"):
        op.exists("")


def test_every_single_key_write_can_return_the_previous_item(model):
    fill(model, {"a": "1"})
    writes = (op.put("a", "2"), op.append("a", "3"), op.increment("a"), op.delete("a"))

    items = [do(model, op.previous(write)) for write in writes]

    assert items == [
        Item(b"a", value, version, 2, 1 + version)
        for version, value in enumerate((b"1", b"2", b"23", b"24"), 1)
    ]
    assert do(model, op.previous(op.delete("a"))) is None
    assert values_of(model) == {}


def test_every_operation_can_be_a_part_of_a_transaction():
    parts: list[Request[Any]] = [
        *(op.put("a", "1"), op.append("a", "1"), op.increment("a"), op.delete("a")),
        *(op.delete_prefix("a"), op.create("a", "1"), op.compare_and_set("a", None, "1")),
        *(op.get("a"), op.lookup("a"), op.page(), op.sort(), compact(1), op.txn()),
    ]
    validator = Validator(SizeLimits())

    assert validator.first_too_large((encode(op.txn(then=parts).command),)) is None


def test_a_chained_compare_is_an_error_instead_of_dropping_a_condition():
    with pytest.raises(TypeError, match="pass each compare"):
        _ = 0 < op.version("a") < 5
    with pytest.raises(ValueError, match="a key or a range"):
        op.exists("a", prefix="b")


def test_a_transaction_copies_its_list_of_requests(model):
    parts = [op.increment("a")]
    requests = op.txn(then=parts), op.txn(then=iter(parts))
    parts.clear()

    assert [do(model, request).results for request in requests] == [[1], [2]]


def test_with_revision_is_rejected_inside_a_transaction():
    """It would yield revision 0, which means the current revision."""
    with pytest.raises(ValueError, match="the whole transaction"):
        op.txn(then=[op.with_revision(op.get("a"))])


def test_compares_and_previous_work_in_another_space(model):
    do(model, op.create_space("s"))
    do(model, op.in_space("s", op.put("a", "1")))
    when = [op.missing("a"), op.in_space("s", op.value("a") == "1")]

    result = do(model, op.txn(when, [op.previous(op.in_space("s", op.delete("a")))]))

    assert result == (True, [Item(b"a", b"1", 1, 3, 3)])
