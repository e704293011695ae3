"""The Delete and DeleteRange commands."""

from kvorum.kv.clerk.op import delete, delete_prefix, delete_range
from tests.kv.requests import do, fill, values_of


def test_delete_removes_a_key_even_if_its_value_is_empty(model):
    fill(model, {"k": "", "other": "v"})

    assert do(model, delete("k")) is True

    assert values_of(model) == {b"other": b"v"}


def test_delete_of_a_missing_key_creates_no_revision(model):
    fill(model, {"other": "v"})

    assert do(model, delete("k")) is False

    assert values_of(model) == {b"other": b"v"}
    assert model.revision == 2


def test_range_is_deleted_in_one_revision(model):
    fill(model, {"a/1": "", "a/2": "", "b": "", "c": "", "d": ""})

    assert do(model, delete_prefix("a/")) == 2
    assert model.revision == 7
    assert do(model, delete_range("b", "d")) == 2

    assert values_of(model) == {b"d": b""}


def test_delete_of_an_empty_range_creates_no_revision(model):
    fill(model, {"a": ""})

    assert do(model, delete_prefix("b")) == 0
    assert model.revision == 2
