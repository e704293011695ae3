"""Messages between actors survive encoding and decoding."""

import pytest

from kvorum.messages import local
from kvorum.messages.client import RaftView, RaftViewRequest
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local_codec import TYPES, decode, encode
from kvorum.messages.peer import (
    COMMAND,
    NOOP,
    SYSTEM_REGION,
    Entry,
    FullDisk,
    HardState,
    InstallSnapshot,
    LimitWrites,
    Membership,
    RegionNotices,
    Snapshot,
    StateChunk,
    StateHashReply,
    StateHashRequest,
    StateRequest,
    StoreRemoved,
    StoreReport,
    SupportedLevel,
    ZoneReport,
)

MEMBERSHIP = Membership((1, 2), (3,), (4,), (), (5,))
SNAPSHOT = Snapshot(7, 2, MEMBERSHIP)
CHUNK = InstallSnapshot(0, 1, 2, 3, *SNAPSHOT, 9, b"data", done=True)
ENTRIES = (Entry(1, NOOP, b""), Entry(2, COMMAND, b"x"))
INITIAL = local.InitialState(SNAPSHOT, b"meta", 5)

MESSAGES = [
    local.Propose(SYSTEM_REGION, 1, b"batch"),
    local.Proposed(SYSTEM_REGION, 1, 2, 3),
    local.ProposalRefused(SYSTEM_REGION, 1, ErrorCode.OVERLOADED.value),
    local.Committed(SYSTEM_REGION, 5, ENTRIES),
    local.Applied(SYSTEM_REGION, 6),
    local.StateSaved(SYSTEM_REGION, 6),
    local.ReadIndexRequest(SYSTEM_REGION, 8, lease=True),
    local.ReadIndexResponse(SYSTEM_REGION, 8, None),
    local.RoleChanged(SYSTEM_REGION, "leader", 1, 2),
    local.LogStatusRequest(SYSTEM_REGION),
    local.LogStatus(SYSTEM_REGION, 1, 2, 3, (("writes", 4),)),
    local.TransferLeadership(SYSTEM_REGION, 0),
    local.DesiredMembers(SYSTEM_REGION, ((4, "host:7204"),), (3,)),
    local.ReadChunk(SYSTEM_REGION, CHUNK),
    local.ChunkRead(SYSTEM_REGION, CHUNK, 900),
    local.SnapshotUnavailable(SYSTEM_REGION, 3, 9),
    local.StageChunk(SYSTEM_REGION, CHUNK),
    local.StagingFailed(SYSTEM_REGION, 1, 7),
    local.InstallState(SYSTEM_REGION, SNAPSHOT),
    local.StateInstalled(SYSTEM_REGION, 7),
    local.WriteLog(SYSTEM_REGION, 1, HardState(1, 2, 3), None, SNAPSHOT, 4, ENTRIES),
    local.WriteLog(SYSTEM_REGION, 2, HardState(1, 2, 3), SNAPSHOT, None, 4, ()),
    local.LogWritten(SYSTEM_REGION, 1, 250_000),
    local.DiskSpace(has_space=False),
    local.StateFull(),
    local.Slowness(1_000),
    local.SnapshotEnded(7, 3, "the peer has been removed"),
    local.SnapshotProgress(7, None),
    local.ChunkStaged(SYSTEM_REGION, 1, 7, 13),
    local.FlushState(SYSTEM_REGION, local.FlushReason.AGE),
    local.StateFlushed(SYSTEM_REGION),
    local.FlushFailed(SYSTEM_REGION),
    StateHashRequest(0, 1, 2, 9),
    StateHashReply(0, 1, 2, 9, 4711),
    SupportedLevel(0, 1, 2, 3),
    FullDisk(0, 1, 2),
    LimitWrites(7, 1, 2, 9),
    ZoneReport(0, 1, 2, b"a"),
    StateRequest(0, 1, 2, 3, 4),
    StateChunk(0, 1, 2, 3, 4, Membership((1,)), 5, b"a", True),
    RegionNotices(0, 1, 2, b"notices"),
    StoreReport(0, 1, 2, b"status"),
    StoreRemoved(0, 1, 2),
    local.CreateState(7, 9, None),
    local.CreateState(7, 9, INITIAL),
    local.CopyState(7, (local.ChildCopy(8, 9, b"a", b"b", INITIAL),), (local.ParentCopy(7, 5),)),
    local.CopyProgress(7, (9,), 40, is_behind=True),
    local.StateCreated(7, 9),
    local.DeleteState(7, 9, is_damaged=True),
    local.StateDeleted(7, 9),
    local.StateDamaged(7, "a row is missing"),
    local.Defragment(),
    local.Defragmented("no room"),
    local.StateCopied(7),
    local.ReopenState(7),
    local.StateSwitched(7),
    local.StartPeer(7, 9, SNAPSHOT, campaigns=True),
    local.StopPeer(7, 9, deletes_log=True),
    local.PeerStopped(7, 9),
    local.DesiredPeers(7, (9,), (8,), 1),
    RaftViewRequest(1, 2, 3),
    RaftView(1, 2, (("role", 3),), ((2, 1),), (), ()),
]


def test_every_message_type_is_covered():
    assert {type(message) for message in MESSAGES} == set(TYPES)


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_a_message_round_trips_with_its_nested_types(message):
    assert repr(decode(encode([message]))) == repr([message])


def test_one_frame_keeps_messages_in_order():
    assert decode(encode(MESSAGES)) == MESSAGES
