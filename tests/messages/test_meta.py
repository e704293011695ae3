"""Encoding of the state machine's metadata, and the state hash."""

from kvorum.messages.meta import (
    CORRUPT,
    DEFAULT_SPACE,
    NOSPACE,
    QUOTA_ALARM,
    RESTORE_SESSION_BITS,
    BackupRecord,
    ClosedBy,
    MemberAddress,
    Meta,
    alarm_name,
    decode_meta,
    encode_meta,
    expiry_key,
    extend_hash,
)
from kvorum.messages.remedies import ALARMS


def test_decoding_restores_the_nested_records():
    space = DEFAULT_SPACE._replace(name=b"orders")
    address = MemberAddress("node4", "host:7104", "host:7204")
    meta = Meta(
        feature_level=1,
        revisions=(9, 2, 3),
        last_positions={0: b"position"},
        compacted=4,
        history_start=3,
        state_hash=77,
        scrub_position=(b"orders", b"key"),
        spaces=(space,),
        last_space_id=1,
        members={2: None, 4: address},
        alarms=(QUOTA_ALARM,),
        leases=(),
        earliest_deadline_ms=None,
        sessions=(),
    )

    assert repr(decode_meta(encode_meta(meta))) == repr(meta)


def test_different_hashes_stay_different_when_extended_with_the_same_values():
    assert len({extend_hash(state_hash, (b"key", 1)) for state_hash in range(1_000)}) == 1_000


def test_index_keys_order_deadlines_by_time_and_apart_from_leases():
    keys = [expiry_key(expiry, 1, b"k") for expiry in (5, 300, -5, -300)]

    assert keys == sorted(keys)


def test_only_a_restores_own_sessions_get_into_a_closed_cluster():
    own_session = 7 << RESTORE_SESSION_BITS | 1
    sessions = 0, 1, own_session

    def kept_out(closed_by: ClosedBy) -> list[bool]:
        record = BackupRecord(restore_fingerprint=7, closed_by=closed_by)
        return [record.keeps_out(session) for session in sessions]

    assert kept_out(ClosedBy.NOTHING) == [False, False, False]
    assert kept_out(ClosedBy.RESTORE) == [True, True, False]
    assert kept_out(ClosedBy.IMPORT) == [True, True, True]


def test_a_backup_counts_as_restored_once_its_own_restore_has_finished():
    begun = BackupRecord(restore_fingerprint=7)
    finished = begun._replace(is_restore_finished=True)

    assert finished.has_restored(7)
    assert not finished.has_restored(8) and not begun.has_restored(7)


def test_every_kind_of_alarm_has_a_name_and_a_remedy():
    assert [alarm_name(kind) for kind in (NOSPACE, CORRUPT, 0)] == list(ALARMS)
