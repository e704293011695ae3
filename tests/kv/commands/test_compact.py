"""kv/commands/compact.py."""

from typing import Any

import pytest

from kvorum.kv.client.op import Request, changes, compact, get, put, raise_revision
from kvorum.kv.client.op import txn as transaction
from kvorum.kv.commands.command import Rejected
from kvorum.kv.commands.compact import REVISION_MAX, Compact, RaiseRevision
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill

GOLDEN = [(Compact(7), (5, 7)), (RaiseRevision(7), (14, 7))]
"""Each operation as it travels; test_definition.py checks it."""


def test_the_past_is_forgotten_and_no_revision_made(keys):
    """The revision that is named can still be read, and so can all later ones."""
    fill(keys, {"a": "1"})
    fill(keys, {"a": "2"})

    assert do(keys, compact(2)) is True

    assert (keys.revision, do(keys, get("a", revision=2))) == (3, b"1")
    with pytest.raises(Rejected):
        do(keys, get("a", revision=1))


def test_what_is_forgotten_never_comes_back(keys):
    """A late wish to forget less changes nothing."""
    fill(keys, {"a": "1", "b": "2"})
    do(keys, compact(3))

    assert do(keys, compact(1)) is True

    assert keys.compacted == 3


def test_the_future_cannot_be_forgotten(keys):
    """It would make the present unreadable."""
    with pytest.raises(Rejected) as rejected:
        do(keys, compact(2))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.FUTURE_REVISION, 1)
    assert keys.compacted == 0


def test_the_next_change_has_the_next_revision(keys):
    """Keys stay as they are."""
    fill(keys, {"a": "1"})

    assert do(keys, raise_revision(1_000)) is True

    assert (keys.revision, do(keys, get("a"))) == (1_000, b"1")
    assert do(keys, put("b", "2")) == 1_001


def test_a_client_that_remembers_an_earlier_revision_is_told_so(keys):
    """It would miss what another cluster has deleted since."""
    do(keys, raise_revision(1_000))

    requests: list[Request[Any]] = [get("a", revision=999), changes(after=999)]
    for request in requests:
        with pytest.raises(Rejected) as rejected:
            do(keys, request)
        assert (rejected.value.code, rejected.value.limit) == (ErrorCode.COMPACTED, 1_000)


def test_a_store_never_goes_back(keys):
    """S7: a restore that is run again changes nothing."""
    do(keys, raise_revision(1_000))

    assert do(keys, raise_revision(1_000)) is False

    assert (keys.revision, keys.compacted) == (1_000, 1_000)


def test_a_transaction_raises_it_at_its_end(keys):
    """All that it changes has one revision, the next one."""
    do(keys, transaction(then=[put("a", "1"), raise_revision(1_000), put("b", "2")]))

    assert keys.revision == 1_000
    assert {record.mod_revision for record in keys.state.values()} == {2}


def test_revisions_never_run_out(keys):
    """Half of them are left for changes."""
    with pytest.raises(Rejected) as rejected:
        do(keys, raise_revision(REVISION_MAX + 1))

    assert (rejected.value.code, keys.revision) == (ErrorCode.FUTURE_REVISION, 1)
