"""The encoded list of a cluster's backups."""

from kvorum.messages.backup_list import (
    LATEST_MAX,
    LIST_BYTES_MAX,
    NO_BACKUPS,
    times_by_id,
    with_backup,
)


def test_a_full_list_forgets_its_second_entry_and_stays_within_its_size():
    backups = NO_BACKUPS
    for backup_id in range(1, LATEST_MAX + 3):
        backups = with_backup(backups, backup_id, 10 * backup_id)

    assert len(backups) == LIST_BYTES_MAX
    assert list(times_by_id(backups).items())[:2] == [(1, 10), (3, 30)]
