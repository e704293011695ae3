"""Examples of each message and of log payloads, for the codec tests and the format samples."""

from kvorum.messages.client import (
    BatchResult,
    BootstrapRequest,
    Busy,
    CheckWatches,
    ClientList,
    ClientReply,
    ClientRequest,
    ClientsRequest,
    CloseWatch,
    ContinueWatch,
    Counters,
    CountersRequest,
    DefragmentRequest,
    DefragmentResponse,
    ErrorResponse,
    Forward,
    HealthRequest,
    HealthResponse,
    Hello,
    Introduction,
    ListedMember,
    Login,
    LoginResponse,
    MemberList,
    MembersRequest,
    OpenSession,
    OpenWatch,
    PeerList,
    PeersRequest,
    PlacementProblems,
    RaftView,
    RaftViewRequest,
    ReadRequest,
    ReadResponse,
    Result,
    Samples,
    SamplesRequest,
    Sealed,
    SessionOpened,
    Status,
    StatusRequest,
    WatchedRange,
    WatchEvents,
    WatchUpdate,
    Welcome,
    Workload,
    WorkloadRequest,
    WorkSample,
    WriteRequest,
    WriteResponse,
)
from kvorum.messages.codec import GROUP_MAX, INTEGER_MAX, encode_membership
from kvorum.messages.domains import Domain
from kvorum.messages.errors import ErrorCode
from kvorum.messages.hello import MemberStage, PeerHello
from kvorum.messages.payload import Payload, Quotas, SessionOpen, SessionWrite
from kvorum.messages.peer import (
    MEMBERSHIP,
    NOOP,
    AppendEntries,
    AppendEntriesReply,
    CommitNotice,
    Entry,
    FullDisk,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    LimitWrites,
    Membership,
    PeerAddress,
    PeerMessage,
    Ping,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RegionNotices,
    RequestVote,
    RequestVoteReply,
    StateChunk,
    StateHashReply,
    StateHashRequest,
    StateRequest,
    StoreHeartbeat,
    StoreRemoved,
    StoreReport,
    SupportedLevel,
    TimeoutNow,
    TransferLeader,
    ZoneReport,
)
from kvorum.messages.region_waits import ReportedWait

JOINT = Membership((1, 2, 3), (1, 2, 4, 5), (6,), (5,), (4, 9))
ENTRIES = (Entry(1, NOOP, b""), Entry(2, MEMBERSHIP, encode_membership(JOINT)), Entry(2, 0, b"xy"))

GOLDEN: list[tuple[PeerMessage, str]] = [
    (RequestVote(0, 1, 2, 3, 4, 2, True), "980100010203 0402c3"),
    (RequestVoteReply(0, 1, 2, 3, False), "960200010203 c2"),
    (PreVote(0, 1, 2, 3, 4, 2), "970300010203 0402"),
    (PreVoteReply(0, 1, 2, 3, True), "960400010203 c3"),
    (
        AppendEntries(GROUP_MAX, 1, 2, 3, 7, 1, 5, ENTRIES),
        """9905ceffffffff010203 070105 93 930101c400
        930202c411 9593010203 9401020405 9106 9105 920409 930200c4027879""",
    ),
    (AppendEntriesReply(0, 1, 2, 3, False, 7, 9, 2), "990600010203 c2070902"),
    (Heartbeat(0, 1, 2, 3, 5, 256), "970700010203 05cd0100"),
    (HeartbeatReply(0, 1, 2, INTEGER_MAX, 8), "9608000102cf7fffffffffffffff 08"),
    (ReadIndex(0, 1, 2, 3, 8), "960900010203 08"),
    (ReadIndexReply(0, 1, 2, 3, 8, 9), "970a00010203 0809"),
    (
        InstallSnapshot(0, 1, 2, 3, 9, 2, JOINT, 70000, b"abc", False),
        "9b0b00010203 0902 9593010203 9401020405 9106 9105 920409 ce00011170 c403616263 c2",
    ),
    (InstallSnapshotReply(0, 1, 2, 3, 9, 70003), "970c00010203 09ce00011173"),
    (TransferLeader(0, 1, 2, 3, 2), "960d00010203 02"),
    (TimeoutNow(0, 1, 2, 3), "950e00010203"),
    (StateHashRequest(0, 1, 2, 9), "951000010209"),
    (StateHashReply(0, 1, 2, 9, 256), "961100010209cd0100"),
    (SupportedLevel(0, 1, 2, 3), "951200010203"),
    (PeerAddress(0, 1, 2, 3, b"a:1"), "961300010203 c403613a31"),
    (StateRequest(0, 1, 2, 3, 4), "96140001020304"),
    (
        StateChunk(0, 1, 2, 3, 4, Membership((1,)), 5, b"a", True),
        "9a150001020304 95910190909090 05c40161c3",
    ),
    (StoreReport(0, 1, 2, b"a"), "9516000102 c40161"),
    (StoreHeartbeat(0, 1, 2, b"a"), "9517000102 c40161"),
    (StoreRemoved(0, 1, 2), "9418000102"),
    (RegionNotices(0, 1, 2, b"a"), "9519000102 c40161"),
    (Ping(0, 1, 2, True, 3, 4, 5, (1,), False, (1, 3)), "9b1a000102 c3 030405 9101 c2 920103"),
    (CommitNotice(0, 1, 2, 3, 4, Membership((1,))), "971b0001020304 95910190909090"),
    (FullDisk(0, 1, 2), "941c000102"),
    (ZoneReport(0, 1, 2, b"a"), "951d000102 c40161"),
    (LimitWrites(7, 1, 2, 9), "951e07010209"),
]
MESSAGES = [message for message, _ in GOLDEN]

HELLO_REQUEST = PeerHello(5, 1, 2, 77, False, 11, MemberStage.WAITING, ())
HELLO_RESPONSE = PeerHello(5, 2, 1, 77, True, 21, MemberStage.INITIAL, ((1, 11), (2, 21)))
CLOSED_HELLO = HELLO_RESPONSE._replace(starts_closed=True)

UPDATE = WatchUpdate((4, 5), 7, 0, 9, 0, 0, 0, 0)
EVENTS = WatchEvents(0, 7, 9, (((b"k", 8, 8, 1, b"v", 0), None),), ((66, 0),), (UPDATE,))

REQUESTS: list[ClientRequest] = [
    Hello(1, 1),
    OpenSession(2, INTEGER_MAX, 1_800_000),
    WriteRequest(3, 4, 2, ((1, b"k", b"v"), (2, b"l", b""))),
    WriteRequest(3, 6, 6, ()),
    ReadRequest(5, 0, ((1, b"k"), (1, b"l"))),
    StatusRequest(6),
    CountersRequest(7),
    HealthRequest(7),
    MembersRequest(8),
    RaftViewRequest(8, 5_000_000, 16),
    Login(8, "ann", "00ff"),
    Forward(8, "00ff", "10.0.0.1"),
    SamplesRequest(9),
    ClientsRequest(9),
    WorkloadRequest(9),
    Introduction(0, b"app", 7),
    PeersRequest(9),
    DefragmentRequest(9),
    BootstrapRequest(9, "00ff"),
    BootstrapRequest(9, "00ff", starts_closed=True),
    OpenWatch(5, 100, ((24, b"a", b"b", 1, 0, 0, None),), region=7),
    ContinueWatch(5, 100, 9, region=7),
    CheckWatches(6, region=7),
    CloseWatch(5, region=7),
]
REPLIES: list[ClientReply] = [
    Welcome(1, 1, "kvorum", 2, "127.0.0.1:7101", 500, 1_000, 1_800_000),
    SessionOpened(2, 9),
    WriteResponse(
        3,
        5,
        77,
        (
            BatchResult(2, 60, ()),
            BatchResult(
                5,
                61,
                (Result(61, ErrorCode.OK.value, None), Result(61, ErrorCode.TOO_LARGE.value, 9)),
            ),
        ),
    ),
    ReadResponse(
        5, 77, 0, (b"v", None, (ErrorCode.OK.value, 5, b"v"), (ErrorCode.COMPACTED.value, 9))
    ),
    Status(6, "kvorum", 1, "node1", "leader", 1, 3, 4, 4, 4, 0, 9, 4711),
    ErrorResponse(3, 4, 1, ""),
    Counters(7, (("frames", 5), ("batches", 0))),
    MemberList(8, (ListedMember(4, "joining", "node4", "a:1", "a:2", "eu-1a"),)),
    RaftView(8, 9, (("role", 3),), ((2, 1), (3, 40)), (), ((7, 2, 0, 3, 1, 0, 4, 5),)),
    HealthResponse(
        7,
        (("frames", 5),),
        PlacementProblems(
            (ReportedWait(7, "split", "node_down"),), (Domain("zone", "a"),), ((2, 1),)
        ),
    ),
    LoginResponse(8, "ann", ""),
    Samples(9, ((1_000, 3, 1),)),
    ClientList(9, (WatchedRange(b"", b"a", b"b", 2),)),
    Workload(9, 4_500, 80, (WorkSample(b"app", 7, "::1", None, "get", b"", b"k", 12, 1, 5),)),
    Sealed(3, 5, 77, (BatchResult(5, 77, ()),)),
    PeerList(9, ((7, 65_537, 3, 2, 2, 1, 40, 900, 9, 0),)),
    DefragmentResponse(9, "no room"),
    EVENTS,
    Busy(5, 7),
]

FEATURE_LEVEL = 3
PUT = (1, b"k", b"v")

PAYLOADS = [
    (
        Payload(FEATURE_LEVEL, 0, 0, ()),
        "dc0010030000 90 ce01000000 c2 c2 00 93000000 90909090 00 00 00",
    ),
    (
        Payload(FEATURE_LEVEL, 60_000, 300, (SessionOpen(INTEGER_MAX, 9),)),
        (
            "dc001003cdea60cd012c919501cf7fffffffffffffff09c0c400 ce01000000 c2c200"
            " 93000000909090900000 00"
        ),
    ),
    (
        Payload(
            FEATURE_LEVEL,
            5,
            0,
            (SessionWrite(7, 2, 1, (PUT, (0,)), b"u"),),
            9,
            is_over_quota=True,
            lease_grace_ms=4,
            quotas=Quotas(1, 2, 3),
            renewed=(8,),
            operations=((43,),),
            voters=((1, True),),
            peer_flags=((7, 1),),
            full=3,
            wall_ms=4,
        ),
        (
            "dc0010030500919602070201929301c4016bc401769100c40175 09c3c204 93010203 9108 91912b"
            " 919201c3 91920701 00 03 04"
        ),
    ),
]
