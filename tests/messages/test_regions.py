"""Shard keys, the catalog's stored form, and the validation of store reports."""

from contextlib import nullcontext

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.messages.codec import CodecError, encode
from kvorum.messages.envelope import Envelope, unpack_messages
from kvorum.messages.notices import Notice, NoticeKind, decode_notices, encode_notices
from kvorum.messages.packing import pack
from kvorum.messages.peer import Heartbeat
from kvorum.messages.regions import (
    Lag,
    PeerReport,
    RegionCatalog,
    RegionPeer,
    RegionRecord,
    RegionState,
    Shard,
    ShardedSpace,
    Sharding,
    StoreStatus,
    contains,
    decode_catalog,
    decode_row,
    decode_status,
    encode_row,
    encode_status,
    intersection,
    peer_id,
    union,
)

keys = st.lists(st.sampled_from([b"a", b"/", b"0", b"\0", b"\xff"]), max_size=4).map(b"".join)
ranges = st.tuples(keys, keys).filter(lambda pair: not pair[1] or pair[0] < pair[1])
shardings = st.builds(Sharding, st.sampled_from([b"", b"/", b"//", b"\xff"]), st.booleans())

PEERS = RegionPeer(peer_id(1, 1), 1), RegionPeer(peer_id(2, 2), 2, is_leaving=True)
RECORD = RegionRecord(7, b"s", b"a", b"b", RegionState.ACTIVE, peers=PEERS)
CATALOG = RegionCatalog({b"s": ShardedSpace(b"s", 1, 2, Sharding(b"/"), 3)}, {7: RECORD}, 7, 3)


def holds(key_range, key):
    return key_range[0] <= key and (not key_range[1] or key < key_range[1])


@given(shardings, keys, keys)
def test_a_shard_range_holds_exactly_the_keys_with_the_same_shard_key(sharding, key, other):
    is_same = sharding.shard_key(key) == sharding.shard_key(other)

    assert holds(sharding.shard_range(key), other) == is_same
    assert sharding.is_one_shard(sharding.shard_range(key))


@given(ranges, ranges, keys)
def test_an_intersection_holds_the_keys_of_both_ranges(first, second, key):
    common = intersection(first, second)

    assert bool(common and holds(common, key)) == (holds(first, key) and holds(second, key))
    assert contains(first, second) == (common == second)


def test_the_catalog_round_trips_with_its_nested_types():
    fields = msgpack.unpackb(pack(CATALOG), use_list=False, strict_map_key=False)

    assert repr(decode_catalog(fields)) == repr(CATALOG)


def test_a_peer_is_dropped_only_if_the_catalog_is_new_enough_to_have_known_it():
    assert [CATALOG.has_dropped(7, peer_id(2, serial)) for serial in (2, 3, 4)] == [0, 1, 0]


def test_a_leaving_peer_is_still_held_but_no_longer_desired():
    assert CATALOG.nodes() == {1, 2}
    assert RECORD.desired_peers == [PEERS[0]] and RECORD.is_changing


def test_a_leaving_peer_cannot_stay_once_its_node_has_a_newer_peer():
    replaced = RECORD._replace(peers=(*PEERS, RegionPeer(peer_id(2, 3), 2)))

    assert (RECORD.retainable_peers, replaced.retainable_peers) == ([PEERS[1]], [])


def test_a_store_status_round_trips():
    status = StoreStatus(5, (PeerReport(7, 9, 3, removed=(8,), split_key=b"k"),))

    assert repr(decode_status(encode_status(status))) == repr(status)


@pytest.mark.parametrize(
    "status",
    [
        5,
        (5, ((7,),)),
        StoreStatus(-1, ()),
        (5, (PeerReport(7, 9, 3)._replace(removed=5),)),  # type: ignore[arg-type]
        (5, (PeerReport(7, 9, 3)._replace(split_key="text"),)),  # type: ignore[arg-type]
    ],
)
def test_a_malformed_store_status_is_rejected(status):
    with pytest.raises(CodecError):
        decode_status(pack(status))


@pytest.mark.parametrize(("source", "is_accepted"), [(peer_id(1, 9), True), (peer_id(3, 9), False)])
def test_a_node_can_send_region_messages_only_for_its_own_peers(source, is_accepted):
    message = Heartbeat(7, source, peer_id(2, 8), 1, 0, 0)
    envelope = Envelope(1, "cluster", 1, 2, (5, 6), (encode(message),))

    with nullcontext() if is_accepted else pytest.raises(CodecError, match="differs"):
        assert unpack_messages(envelope) == [message]


def test_the_descendants_of_a_region_include_its_grandchildren():
    records = [
        RECORD._replace(id=1, children=(2, 3)),
        RECORD._replace(id=2, parents=(1,), children=(4,)),
        RECORD._replace(id=3, parents=(1,)),
        RECORD._replace(id=4, parents=(2,)),
    ]
    catalog = RegionCatalog(regions={record.id: record for record in records})

    assert {record.id for record in catalog.descendants(1)} == {2, 3, 4}


def test_a_union_merges_touching_ranges_and_drops_empty_ones():
    ranges = [(b"x", b"y"), (b"b", b"c"), (b"a", b"b"), (b"m", b"k"), (b"w", b"")]
    assert union(ranges) == ((b"a", b"c"), (b"w", b""))


def test_notices_are_validated():
    notice = Notice(NoticeKind.RESOLVE, 2**62, 3, 1)
    assert decode_notices(encode_notices([(7, notice)])) == [(7, notice)]
    with pytest.raises(CodecError):
        decode_notices(encode_notices([(7, notice._replace(transaction=-1))]))


def region(number):
    return RegionRecord(number, b"space", b"", b"", RegionState.SEALED, 1, ())


def test_the_history_of_a_merge_is_as_old_as_that_of_either_parent():
    left, right = (region(n)._replace(children=(4,), merge_lag=Lag(0, 0)) for n in (2, 3))
    merge = {2: left._replace(parents=(1,)), 3: right, 4: region(4)._replace(parents=(2, 3))}

    assert RegionCatalog(regions={1: region(1), **merge}).has_older_history(right)
    assert not RegionCatalog(regions=merge).has_older_history(right)
    assert RegionCatalog(regions=merge).has_older_history(merge[4])


def test_a_merged_region_continues_each_parent_from_its_own_last_revision():
    merged = ((b"", b"m"), 5), ((b"m", b""), 9)
    shard = Shard(b"space", b"", b"", Sharding(b"/"), merged=merged)

    assert shard.follows_merged_history((b"a", b"b"), 5)
    assert not shard.follows_merged_history((b"a", b"z"), 5)


def test_a_client_ignores_the_columns_that_a_later_version_adds_to_a_report():
    report = PeerReport(7, 8, 1, progress=40)

    assert decode_row((*encode_row(report), 99)) == report
