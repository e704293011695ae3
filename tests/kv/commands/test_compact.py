"""The Compact and RaiseRevision commands."""

from typing import Any

import pytest

from kvorum.kv.clerk.op import Request, get, put, txn
from kvorum.kv.clerk.op.admin import compact, raise_revision
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.commands.command import Rejected
from kvorum.kv.commands.compact import REVISION_MAX
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill


def test_compact_keeps_the_named_revision_and_creates_no_new_one(model):
    fill(model, {"a": "1"})
    fill(model, {"a": "2"})

    assert do(model, compact(2)) is True

    assert (model.revision, do(model, get("a", revision=2))) == (3, b"1")
    with pytest.raises(Rejected):
        do(model, get("a", revision=1))


def test_compact_below_the_compacted_revision_is_rejected(model):
    fill(model, {"a": "1", "b": "2"})
    do(model, compact(3))

    with pytest.raises(Rejected) as rejected:
        do(model, compact(1))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.COMPACTED, 3)
    assert model.compacted == 3


def test_compact_of_a_future_revision_is_rejected(model):
    with pytest.raises(Rejected) as rejected:
        do(model, compact(2))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.FUTURE_REVISION, 1)
    assert model.compacted == 0


def test_raise_revision_keeps_keys_and_sets_the_next_revision(model):
    fill(model, {"a": "1"})

    assert do(model, raise_revision(1_000)) is True

    assert (model.revision, do(model, get("a"))) == (1_000, b"1")
    assert do(model, put("b", "2")) == 1_001


def test_revisions_before_a_raise_are_compacted(model):
    """Recovery raises the revision. A client resuming from an earlier one would miss deletions."""
    do(model, raise_revision(1_000))

    requests: list[tuple[Request[Any], int]] = [
        (get("a", revision=999), 1_000),
        (read_changes(after=999), 1_001),
    ]
    for request, first_available in requests:
        with pytest.raises(Rejected) as rejected:
            do(model, request)
        assert (rejected.value.code, rejected.value.limit) == (ErrorCode.COMPACTED, first_available)


def test_raise_revision_is_idempotent(model):
    do(model, raise_revision(1_000))

    assert do(model, raise_revision(1_000)) is False

    assert (model.revision, model.compacted) == (1_000, 1_000)


def test_raise_revision_in_a_transaction_takes_effect_at_commit(model):
    do(model, txn(then=[put("a", "1"), raise_revision(1_000), put("b", "2")]))

    assert model.revision == 1_000
    assert {record.mod_revision for record in model.state.values()} == {2}


def test_raise_revision_leaves_room_for_later_revisions(model):
    with pytest.raises(Rejected) as rejected:
        do(model, raise_revision(REVISION_MAX + 1))

    assert (rejected.value.code, model.revision) == (ErrorCode.FUTURE_REVISION, 1)
