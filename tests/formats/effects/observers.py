"""What is compared after each entry: all that a client or a node of another version can notice.

The observers read only frozen formats, and by position: responses as they are sent, the results of
read commands, and the metadata as it is sent in a snapshot. They ignore appended fields, texts,
the order of tables in which it has no meaning, and where storage keeps the data.

Stored digests depend on what an observer returns, so never change that. To pin the fields that a
later level appends, add an observer. A sample is compared only by the observers that made it.
"""

from collections.abc import Callable, Iterable
from typing import Any
from zlib import crc32

import msgpack

from kvorum.kv.commands import decode
from kvorum.kv.commands.command import Rejected, complete, execute
from kvorum.messages import client_codec
from tests.formats.effects.replicas import Replica

Fields = tuple[Any, ...]

# Tags and opcodes never change, unlike the names of their classes.
SESSION_OPENED, ERROR_RESPONSE = 66, 70
SCAN, COUNT, LIST_SPACES, TIME_TO_LIVE, LIST_LEASES, GET_BACKUP_LIST = 22, 23, 25, 26, 27, 101

OPERATOR = b""
KEYS_READ, LEASES_READ = 100, 20
"""How many are read back after each entry. The state hash covers the changes to the others."""


def results(replica: Replica) -> object:
    """The responses to the clients, the notices to other regions, and a request for a leader."""
    responses = [_response(_unpack(client_codec.encode(each))) for each in replica.responses]
    return responses, [notice[:4] for notice in replica.notices], replica.next_leader


def state_hash(replica: Replica) -> object:
    """What replicas compare. A node whose hash differs from the others' repairs itself."""
    return replica.machine.hash_at(replica.machine.applied_index)


def data(replica: Replica) -> object:
    """The keys, the leases and the list of backups, as the operator reads them."""

    def read(*operation: object) -> Any:  # noqa: ANN401 - any result, or an error code
        try:
            return complete(execute(decode(operation), replica.machine.read_view(OPERATOR)))
        except Rejected as rejected:
            return rejected.code

    def keys_in(space: bytes) -> object:
        page = read(SCAN, b"", b"", 0, KEYS_READ, 0, 0, 0, 0, 0, 0, space)
        if isinstance(page, int):
            return page
        return page[:4], read(COUNT, b"", b"", 0, 0, space)[:2]

    spaces = sorted(name for name, *_ in read(LIST_SPACES))
    leases = read(LIST_LEASES, 0)
    if not isinstance(leases, int):
        leases = [(each, read(TIME_TO_LIVE, each, 1, 0, b"")[:5]) for each in leases[:LEASES_READ]]
    return [keys_in(space) for space in (b"", *spaces)], leases, read(GET_BACKUP_LIST)


def metadata(replica: Replica) -> object:
    """The rest of the replicated state, which decides the results of later entries."""
    (
        feature_level,
        revisions,
        _last_positions,
        compacted,
        history_start,
        _state_hash,
        scrub_position,
        spaces,
        last_space_id,
        members,
        alarms,
        (all_renewed_ms, last_lease, *_),
        _earliest_deadline_ms,
        sessions,
        regions,
        shard,
        backups,
        outages,
        transactions,
        headroom,
        zones,
        *_,
    ) = _unpack(replica.machine.meta())
    return (
        (feature_level, revisions[:3], compacted, history_start, scrub_position[:2]),
        (last_space_id, all_renewed_ms, last_lease),
        [_space(*space) for space in spaces],
        sorted((node, address and address[:4]) for node, address in members.items()),
        [alarm[:2] for alarm in alarms],
        _sessions(*sessions),
        _catalog(*regions),
        shard and _shard(*shard),
        backups[:6],
        sorted(outages.items()),
        transactions and _transactions(transactions),
        headroom and _headroom(*headroom),
        sorted(zones.items()),
        _membership(*replica.machine.applied),
    )


OBSERVERS: dict[str, Callable[[Replica], object]] = {
    "results": results,
    "state hash": state_hash,
    "data": data,
    "metadata": metadata,
}


def digests_of(replica: Replica, observers: Iterable[str]) -> dict[str, int]:
    return {name: crc32(msgpack.packb(OBSERVERS[name](replica))) for name in observers}


def _unpack(encoded: bytes) -> Fields:
    fields: Fields = msgpack.unpackb(encoded, use_list=False, strict_map_key=False)
    return fields


def _response(response: Fields) -> object:
    tag, *fields = response
    if tag == SESSION_OPENED:
        return tag, fields[:2]
    if tag == ERROR_RESPONSE:
        return tag, fields[:3]
    session, through, revision, batches, *_ = fields
    return tag, session, through, revision, _batches(batches)


def _batches(batches: Fields) -> object:
    return [
        (last_sequence, revision, [outcome[:3] for outcome in outcomes])
        for last_sequence, revision, outcomes, *_ in batches
    ]


def _space(name, space_id, _database, create_revision, history, value_bytes_max, *_: object):
    return name, space_id, create_revision, history, value_bytes_max


def _sessions(clock_ms, evictions, rows, *_: object):
    all_evicted_ms, evicted_by_user, *_later = evictions
    sessions = [
        (session, used_at_ms, user, connection, last_sequence, _batches(batches))
        for session, used_at_ms, user, connection, last_sequence, batches, *_later in rows
    ]
    # A user may be None, which cannot be compared with a name.
    return clock_ms, all_evicted_ms, sorted(evicted_by_user, key=msgpack.packb), sessions


def _catalog(spaces, regions, *counters: object):
    records = [_region(record) for record in regions.values()]
    return [_sharded_space(*space) for space in spaces.values()], records, counters[:5]


def _sharded_space(name, history, value_bytes_max, sharding, *status: object):
    return name, history, value_bytes_max, sharding[:2], status[:3]


def _region(record: Fields) -> object:
    peers, merge_lag, is_closing = record[6], record[15], record[16]
    peers = [peer[:3] for peer in peers]
    return record[:6], peers, record[7:15], merge_lag and merge_lag[:2], bool(is_closing)


def _shard(space, start, end, sharding, sealed_index, merged, *_: object):
    return space, start, end, sharding[:2], sealed_index, merged


def _transactions(fields: Fields) -> object:
    epoch, closed_in, next_barrier_ms, locks, waiters, decisions, aborts, finished, bans, *_ = (
        fields
    )
    return (
        (epoch, closed_in, next_barrier_ms),
        sorted((owner, footprint[:3], lock[:6]) for owner, (footprint, *lock) in locks),
        [(owner, footprint[:3], waiter[:5]) for owner, (footprint, *waiter) in waiters],
        sorted((transaction, decision[:2]) for transaction, decision in decisions),
        sorted(aborts),
        [(transaction, result[:4]) for transaction, result in finished],
        sorted((account, footprint[:3], until_ms) for account, (footprint, until_ms, *_) in bans),
    )


def _headroom(is_used, allocations, *_: object):
    return is_used, sorted((row, allocation[:4]) for row, allocation in allocations)


def _membership(index, term, membership, *_: object):
    return index, term, membership[:5]
