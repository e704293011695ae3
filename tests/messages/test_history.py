"""The fields that a record derives from its expiry."""

import pytest

from kvorum.messages.history import Record


@pytest.mark.parametrize(("expiry", "lease", "deadline_ms"), [(0, 0, 0), (7, 7, 0), (-9, 0, 9)])
def test_an_expiry_is_either_a_lease_or_a_deadline(expiry, lease, deadline_ms):
    record = Record(1, 1, 1, b"", expiry)

    assert (record.lease, record.deadline_ms) == (lease, deadline_ms)
