"""Records, rows and key ranges."""

import pytest

from kvorum.messages.history import Record, prefix_end, rows_bytes


@pytest.mark.parametrize(("expiry", "lease", "deadline_ms"), [(0, 0, 0), (7, 7, 0), (-9, 0, 9)])
def test_an_expiry_is_either_a_lease_or_a_deadline(expiry, lease, deadline_ms):
    record = Record(1, 1, 1, b"", expiry)

    assert (record.lease, record.deadline_ms) == (lease, deadline_ms)


def test_the_size_of_rows_counts_keys_and_values():
    assert rows_bytes([(b"key", 1, 1, 1, b"value", 0), (b"deleted", 0, 2, 0, b"", 0)]) == 15


@pytest.mark.parametrize(
    "impossible",
    [{"create_revision": 0}, {"create_revision": 6}, {"mod_revision": 6}, {"version": 0}],
)
def test_a_record_must_fit_the_revision_of_its_store(impossible):
    record = Record(create_revision=2, mod_revision=5, version=3, value=b"", expiry=0)

    assert record.is_possible_at(5)
    assert not record._replace(**impossible).is_possible_at(5)


def test_the_end_of_a_prefix_carries_over_trailing_ff_bytes():
    assert list(map(prefix_end, (b"ab", b"a\xff", b"\xff", b""))) == [b"ac", b"b", b"", b""]
