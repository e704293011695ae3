"""Encoding of the state machine's metadata, and the state hash."""

from kvorum.messages.meta import (
    DEFAULT_SPACE,
    QUOTA_ALARM,
    MemberAddress,
    Meta,
    decode_meta,
    encode_meta,
    expiry_key,
    extend_hash,
)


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
