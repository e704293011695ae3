"""The choice of a restored cluster's first revision."""

from datetime import UTC, datetime
from unittest.mock import patch

import pytest

from kvorum.client.admin.revisions import REVISION_GAP, fresh_unsharded_revision, to_long_clock

SECOND_US = 10**6


def start_of(year: int) -> int:
    return int(datetime(year, 1, 1, tzinfo=UTC).timestamp()) * SECOND_US


def restore_at(now_us: int, saved: int, saved_at_us: int | None, current: int = 0) -> int:
    with patch("kvorum.client.admin.revisions.time") as clock:
        clock.time_ns.return_value = now_us * 1_000
        return fresh_unsharded_revision(saved, saved_at_us, current)


@pytest.mark.parametrize("saved_at_us", [None, 0, start_of(2026)])
@pytest.mark.parametrize("year", [2027, 2087])
def test_revisions_have_14_digits_and_advance_by_50_000_a_second(year, saved_at_us):
    first = restore_at(start_of(year), 500, saved_at_us)
    second = restore_at(start_of(year) + SECOND_US, 500, saved_at_us)
    assert first + 50_000 == second < 10**14


def test_a_backup_that_was_ahead_of_the_clock_stays_ahead():
    saved = 5 * 10**13
    assert restore_at(start_of(2027) + SECOND_US, saved, start_of(2027)) == saved + 50_000


@pytest.mark.parametrize("year", [1971, 2026])
def test_restores_skip_revisions_and_differ_although_the_clock_is_behind(year):
    saved = restore_at(start_of(2027), 1, None)
    first = restore_at(start_of(year), saved, start_of(2027))
    second = restore_at(start_of(year) + SECOND_US, saved, start_of(2027))
    assert saved + REVISION_GAP <= first < second < 10**14


@pytest.mark.parametrize(("saved", "current"), [(10**14, 1), (1, 10**14), (10**14 - 1, 1)])
def test_a_backup_or_cluster_beyond_14_digits_continues_in_microseconds(saved, current):
    assert restore_at(start_of(2028), saved, start_of(2027), current) == start_of(2028)


@pytest.mark.parametrize("saved", [1, 10**15])
def test_a_restore_is_recorded_on_the_long_clock(saved):
    revision = restore_at(start_of(2027), saved, None)
    assert to_long_clock(revision) == start_of(2027)
