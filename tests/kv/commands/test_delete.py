"""The Delete and DeleteRange commands."""

import pytest

from kvorum.kv.client.op import delete, delete_prefix, delete_range
from kvorum.kv.commands import command
from kvorum.kv.commands import delete as delete_module
from kvorum.kv.commands.command import Rejected
from kvorum.messages.errors import ErrorCode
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


def test_range_over_the_limit_is_left_unchanged(model, monkeypatch):
    monkeypatch.setattr(delete_module, "DELETED_KEYS_MAX", 2)
    fill(model, {"a": "1", "b": "2", "c": "3"})

    with pytest.raises(Rejected) as rejected:
        do(model, delete_prefix(""))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_MANY_KEYS, 2)
    assert values_of(model) == {b"a": b"1", b"b": b"2", b"c": b"3"}
    assert do(model, delete_range("", "c")) == 2


def test_large_values_count_as_several_keys(model, monkeypatch):
    monkeypatch.setattr(command, "STEP_BYTES", 10)
    monkeypatch.setattr(delete_module, "DELETED_KEYS_MAX", 4)
    fill(model, {"a": "x" * 10, "b": "x" * 10, "c": ""})

    with pytest.raises(Rejected) as rejected:
        do(model, delete_prefix(""))

    assert rejected.value.limit == 2
    assert do(model, delete_range("", "c")) == 2
