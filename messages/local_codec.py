"""Encodes messages between the actors of one node as msgpack arrays of `[tag, *fields]`.

Both ends are in the same process, so nothing is validated. One frame carries all messages that one
actor sends to another in one event loop iteration.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from typing import Any

import msgpack

from . import local
from .client import RaftView, RaftViewRequest
from .packing import pack
from .peer import (
    Entry,
    HardState,
    InstallSnapshot,
    Membership,
    Snapshot,
    StateChunk,
    StateHashReply,
    StateHashRequest,
    StateRequest,
    StoreRemoved,
    StoreReport,
    SupportedLevel,
)

TYPES: tuple[type[Any], ...] = (
    local.Propose,
    local.Proposed,
    local.ProposalRefused,
    local.Committed,
    local.Applied,
    local.StateSaved,
    local.ReadIndexRequest,
    local.ReadIndexResponse,
    local.RoleChanged,
    local.LogStatusRequest,
    local.LogStatus,
    local.TransferLeadership,
    local.DesiredMembers,
    local.ReadChunk,
    local.ChunkRead,
    local.SnapshotUnavailable,
    local.StageChunk,
    local.ChunkStaged,
    local.StagingFailed,
    local.InstallState,
    local.StateInstalled,
    local.WriteLog,
    local.LogWritten,
    local.DiskSpace,
    local.FlushState,
    local.StateFlushed,
    local.FlushFailed,
    StateHashRequest,
    StateHashReply,
    SupportedLevel,
    StateRequest,
    StateChunk,
    RaftViewRequest,
    RaftView,
    StoreReport,
    StoreRemoved,
    local.CreateState,
    local.CopyState,
    local.CopyPrepared,
    local.StateCreated,
    local.DeleteState,
    local.StateDeleted,
    local.StateDamaged,
    local.StartPeer,
    local.StopPeer,
    local.PeerStopped,
    local.DesiredPeers,
)
"""A message's tag is its index in this tuple. Tags have no meaning outside the process."""

_TAGS = {message_type: tag for tag, message_type in enumerate(TYPES)}


def encode(messages: Sequence[Any]) -> bytes:
    """Encode messages into one frame."""
    return pack([(_TAGS[type(message)], *message) for message in messages])


def decode(frame: bytes) -> list[Any]:
    """Decode a frame that `encode` produced."""
    rows = msgpack.unpackb(frame, use_list=False)
    return [_DECODERS[row[0]](row[1:]) for row in rows]


def _snapshot(fields: Any) -> Snapshot:
    index, term, membership = fields
    return Snapshot(index, term, Membership(*membership))


def _chunk(fields: Any, chunk_type: Any = InstallSnapshot) -> Any:
    chunk = chunk_type._make(fields)
    return chunk._replace(membership=Membership(*chunk.membership))


def _entries(rows: Any) -> tuple[Entry, ...]:
    return tuple(map(tuple.__new__, repeat(Entry), rows))  # avoids a Python call per entry


def _committed(fields: Any) -> local.Committed:
    region, first_index, entries = fields
    return local.Committed(region, first_index, _entries(entries))


def _write_log(fields: Any) -> local.WriteLog:
    region, number, hard_state, snapshot, base, first_index, entries = fields
    return local.WriteLog(
        region,
        number,
        HardState(*hard_state),
        snapshot and _snapshot(snapshot),
        base and _snapshot(base),
        first_index,
        _entries(entries),
    )


def _initial(fields: Any) -> Any:
    return fields and local.InitialState(_snapshot(fields[0]), *fields[1:])


def _copy_state(fields: Any) -> local.CopyState:
    region, rows = fields
    children = [local.ChildCopy._make((*row[:-1], _initial(row[-1]))) for row in rows]
    return local.CopyState(region, tuple(children))


def _start_peer(fields: Any) -> local.StartPeer:
    region, peer, snapshot, campaigns = fields
    return local.StartPeer(region, peer, _snapshot(snapshot), campaigns)


_NESTED: dict[type[Any], Callable[[Any], Any]] = {
    local.Committed: _committed,
    local.WriteLog: _write_log,
    local.InstallState: lambda fields: local.InstallState(fields[0], _snapshot(fields[1])),
    local.ReadChunk: lambda fields: local.ReadChunk(fields[0], _chunk(fields[1])),
    local.ChunkRead: lambda fields: local.ChunkRead(fields[0], _chunk(fields[1]), fields[2]),
    local.StageChunk: lambda fields: local.StageChunk(fields[0], _chunk(fields[1])),
    local.CreateState: lambda fields: local.CreateState(fields[0], fields[1], _initial(fields[2])),
    local.CopyState: _copy_state,
    local.StartPeer: _start_peer,
    StateChunk: lambda fields: _chunk(fields, StateChunk),
}

# Flat messages are built without calling a Python function, which saves 0.1 us each.
_DECODERS = [_NESTED.get(cls, partial(tuple.__new__, cls)) for cls in TYPES]
