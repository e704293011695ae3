"""The KVServer's brain: what is let in, what waits for what, and what is answered.

A turn of the loop hands in all that has come and then asks for everything to be sent. Clients'
requests leave in batches: all that came while one batch was on its way are the next one, and reads
share one question to Raft in the same way. Nothing here knows a socket, a clock or a thread.
"""

from collections import Counter, deque
from collections.abc import Callable
from typing import Any, NamedTuple

from ...messages.client import (
    VERSION,
    ClientReply,
    ClientsRequest,
    Counted,
    Counters,
    CountersRequest,
    ErrorCode,
    ErrorResponse,
    Hello,
    Login,
    MembersRequest,
    OpenSession,
    RaftView,
    RaftViewRequest,
    ReadRequest,
    Samples,
    SamplesRequest,
    SessionOpened,
    StatusRequest,
    WriteRequest,
    WriteResponse,
)
from ...messages.client_codec import decode_request
from ...messages.codec import CodecError
from ...messages.hello import node_of
from ...messages.local import (
    Applied,
    Committed,
    DesiredMembers,
    DiskSpace,
    LogStatus,
    LogStatusRequest,
    ProposalRefused,
    Propose,
    Proposed,
    ReadIndexResponse,
    RoleChanged,
    ToRaft,
    ToServer,
    TransferLeadership,
)
from ...messages.meta import Members
from ...messages.payload import (
    Execution,
    LogRequest,
    Payload,
    SessionOpen,
    UserExecution,
    encode_payload,
)
from ...messages.peer import SYSTEM_REGION, StateHashReply, StateHashRequest, SupportedLevel
from ..auth import GuardedKeys
from ..commands import OPERATIONS, SINCE, level_of
from ..commands.command import SizeLimits, UnknownOperation, Validator
from ..region.compaction import Retention
from ..region.hash_check import HashCheck
from ..region.proposals import OPERATION_COST, Gathered, Proposals, Waiting
from ..region.reads import Reading
from ..state.feature_level import FeatureLevel
from ..state.machine import FIRST_REVISION, Answer, StateMachine
from .admin import (
    About,
    Backlog,
    Limits,
    client_list,
    gauges,
    member_list,
    status,
    valid_endpoint,
    welcome,
)
from .admission import SECOND_MS, Logins
from .disk_room import DiskRoom
from .metrics import LastMinutes, ServerCounters

FOR_USERS = (WriteRequest, ReadRequest, OpenSession)
"""These requests need a login where access is limited."""

PublicRequest = (
    Hello
    | StatusRequest
    | CountersRequest
    | MembersRequest
    | RaftViewRequest
    | SamplesRequest
    | ClientsRequest
)
"""What anybody may send."""

OPENINGS_MAX = 20
"""Sessions that a client may open in a second. At this rate it cannot fill the table of sessions
in the hour after which they expire (kv/state/sessions.py)."""

LongQuestion = RaftViewRequest | MembersRequest | SamplesRequest | ClientsRequest
"""What a node is asked about itself, and takes a while to answer."""

QUESTIONS_MAX = 64
"""The most questions that wait for a long answer; as many may wait for Raft's."""

ANSWERED_MAX, LIVE_MS = 4, 10
"""Long answers of a turn, and the time between two questions to Raft: each takes it 2 ms, and 2,000
may come in one turn."""

PARKED_MAX = 4_096
"""Requests that wait while nobody leads, to be told of the next leader at once; further ones are
refused at once, and their clerks ask again."""

PARKED_MS_MAX = 1_000
"""They wait for no longer than this, and are then refused."""

BY_OPERATOR = "an operator asked for it"
"""Why a leader hands over, for its log."""

UNTOLD_BYTES_MAX = 1_048_576
"""When entries of so many bytes were applied, Raft is told at once."""

UNTOLD_MS_MAX = 10
"""Else after so long: Raft needs to know it for bounds of megabytes, not with each entry."""

OPERATION_OVERHEAD_BYTES = 128
"""What an operation takes in memory beside its bytes, so that many small ones count as well."""

STANDSTILL_MS = 1_000
"""Turns are 50 ms apart at most. After a longer pause than this the process stood still, and that
time is not written into the log: a paused leader must not end sessions by waking up."""


class Outgoing(NamedTuple):
    """What one turn sends."""

    replies: list[tuple[bytes, ClientReply]]
    to_raft: list[ToRaft]


class Untold(NamedTuple):
    """What was applied and Raft does not know of yet; through 0: nothing."""

    through: int
    size: int


class Server:
    """One group's KVServer among the actors of its node."""

    def __init__(self, about: About, limits: Limits, machine: StateMachine, committed: int) -> None:
        """`committed` is what the log said of itself when the node started (R3)."""
        self.machine = machine
        self.counters = ServerCounters()
        self.last_minutes = LastMinutes()
        self.hash_check = HashCheck(about.server)
        self.room = DiskRoom()
        self.feature_level = FeatureLevel(about.server)
        self.bad_frames = 0
        self.waits_for_flush = False
        self._about = about
        self._limits = limits
        sizes = SizeLimits(limits.key_bytes_max, limits.value_bytes_max)
        self._inspector = Validator(OPERATIONS, sizes)
        self._proposals = Proposals(limits.pending_bytes_max, limits.client_frames_max)
        self._logins = Logins(about.operator_digest)
        self.reading = Reading(self, self._logins, sizes, limits.reads_max, committed)
        self.unsent = self.reading.unsent
        self._members: Members = {}  # as Raft was told
        self._retention = Retention(limits.history_ms, limits.history_bytes)
        self._applied_bytes = 0  # since the last turn
        self._role = RoleChanged(SYSTEM_REGION, "follower", 0, 0)
        self._number = 0  # of the last proposal or read context
        self._parked: list[tuple[int, bytes, int, int]] = []  # since when, client, what to refuse
        self._status_asked: list[tuple[bytes, StatusRequest | CountersRequest]] = []
        self._openings: Counter[bytes] = Counter()  # by client, in the present second
        self._second = 0
        self._asked: deque[tuple[bytes, LongQuestion]] = deque()
        self._live_asked: deque[tuple[bytes, LongQuestion]] = deque()
        self._live_asker = b""  # Raft has the question of this client
        self._live_ms = -LIVE_MS  # when it was asked last
        self._untold = Untold(0, 0)
        self._told_ms = 0
        self.now_ms = 0
        self._elapsed_ms = 0  # that this leader has not written into the log
        self._told_time = (0, 0)  # the last proposal that had any, and how much
        self._outgoing = Outgoing([], [])

    @property
    def is_leader(self) -> bool:
        """Whether this node leads, as far as it knows."""
        return self._role.role == "leader"

    @property
    def backlog(self) -> Backlog:
        """How much waits here."""
        writes, reads = self._proposals.bytes_waiting, self.reading.waiting
        return Backlog(writes, reads, len(self._parked), len(self._status_asked))

    @property
    def is_delayed(self) -> bool:
        """Whether a batch or other due work waits, and needs a turn before the next tick."""
        return self._proposals.is_delayed or self.reading.are_due or bool(self._asked)

    @property
    def ahead_ms(self) -> int:
        """The time that has passed and that this leader has not written into the log."""
        return self._elapsed_ms if self.is_leader else 0

    @property
    def leader_endpoint(self) -> str:
        """Where clients find the leader, or nothing."""
        return self._about.endpoints.get(node_of(self._role.leader_id), "")

    def on_frame(self, client: bytes, frame: bytes) -> None:
        """A client sent something; what is no request is counted and refused."""
        try:
            request = decode_request(frame)
            self._proposals.on_request(client)
            if isinstance(request, FOR_USERS) and self._is_stranger(client):
                named = (
                    request[:2] if isinstance(request, WriteRequest) else (0, request.request_id)
                )
                self.refuse(client, *named, ErrorCode.UNAUTHENTICATED)
            elif isinstance(request, WriteRequest):
                self._on_writes(client, request, len(frame))
            elif isinstance(request, ReadRequest):
                self.reading.on_reads(client, request)
            elif isinstance(request, OpenSession):
                self._on_opening(client, request, len(frame))
            elif isinstance(request, Login):
                answer = self._logins.answer(client, request, self.machine, self.now_ms)
                self.reply(client, answer)
            else:
                self._on_question(client, request)
        except CodecError:
            self.bad_frames += 1
            self.refuse(client, 0, 0, ErrorCode.BAD_REQUEST)

    def on_disconnected(self) -> None:
        """All connections were closed; other clients may get their names."""
        self._logins.forget_all()

    def on_local(self, message: ToServer) -> None:
        """Raft said something."""
        HANDLERS[type(message)](self, message)

    def turn(self, now_ms: int) -> Outgoing:
        """Everything to be sent now; call it after all that waited was handed in."""
        passed_ms = now_ms - self.now_ms
        if passed_ms <= STANDSTILL_MS and self.room.has_space:  # else no lease could be renewed
            self._elapsed_ms += passed_ms
        self.now_ms = now_ms
        self._retention.note(now_ms, self.machine.revision, self._applied_bytes)
        self._applied_bytes = 0
        if now_ms >= self.last_minutes.due_ms:
            self._take_sample()
        if (
            self._proposals.may_leave(now_ms)
            and self._proposals.gathered
            and not self.waits_for_flush
        ):
            for entry in self._proposals.next_batch(now_ms):
                self._propose(entry)
        elif self._must_write():
            self._propose([])
        if self.machine.members != self._members or self.machine.wanted_leader is not None:
            self._tell_wanted()
        self._outgoing.to_raft.extend(self.reading.turn(now_ms))
        while self._parked and self._parked[0][0] <= now_ms - PARKED_MS_MAX:
            _, client, session, number = self._parked.pop(0)
            self.refuse(client, session, number, ErrorCode.NOT_LEADER)
        self._answer_questions()
        if self._live_asked and not self._live_asker and now_ms - self._live_ms >= LIVE_MS:
            self._live_asker, question = self._live_asked.popleft()
            self._live_ms = now_ms
            assert isinstance(question, RaftViewRequest)
            self._outgoing.to_raft.append(question)
        if self._untold.through:
            self._tell_applied()
        self._outgoing.to_raft.extend(self.hash_check.turn(now_ms, self.machine))
        leader = self._role.leader_id
        self._outgoing.to_raft.extend(self.feature_level.turn(now_ms, self.machine, leader))
        self.counters.waiting = self._proposals.gathered
        done, self._outgoing = self._outgoing, Outgoing([], [])
        return done

    def _on_writes(self, client: bytes, request: WriteRequest, size: int) -> None:
        """Refuse what passes this node's limits before it is in the log."""
        session, first, _, operations = request
        try:
            too_large = self._inspector.first_too_large(operations)
        except UnknownOperation as unknown:
            self.refuse(client, session, first + unknown.place, ErrorCode.UNSUPPORTED)
            return
        if too_large is not None:
            self.refuse(client, session, first + too_large, ErrorCode.TOO_LARGE)
            return
        for place, operation in enumerate(operations) if SINCE else ():
            if level_of(operation) > self.machine.level:
                self.refuse(client, session, first + place, ErrorCode.UNSUPPORTED)
                return
        user = self._logins.user_of(client, self.machine)
        if user and (forbidden := self._first_forbidden(user, request)) is not None:
            self.refuse(client, session, first + forbidden, ErrorCode.PERMISSION_DENIED)
            return
        size += len(user or b"")  # the log entry holds the user's name, the frame does not
        cost = size + OPERATION_COST * len(operations)
        size += OPERATION_OVERHEAD_BYTES * len(operations)
        writing = Execution(*request) if user is None else UserExecution(user, *request)
        self._let_in(Waiting(client, session, first, size, cost), writing)

    def _first_forbidden(self, user: bytes, request: WriteRequest) -> int | None:
        """Only a leader that has applied an entry of its own term knows the latest roles."""
        keys, applied = self.machine.keys_of(user), self.machine.applied
        is_current = self.is_leader and applied.last_included_term == self._role.term
        if is_current and isinstance(keys, GuardedKeys):
            return keys.first_forbidden(request.operations)
        return None

    def _on_opening(self, client: bytes, request: OpenSession, size: int) -> None:
        """A client that opens many sessions would end those that others use."""
        if self.now_ms // SECOND_MS != self._second:
            self._openings.clear()
            self._second = self.now_ms // SECOND_MS
        self._openings[client] += 1
        if self._openings[client] > OPENINGS_MAX:
            self.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
            return
        waiting = Waiting(client, 0, request.request_id, size, size + OPERATION_COST)
        self._let_in(waiting, SessionOpen(request.session, request.before_ms))

    def _let_in(self, waiting: Waiting, request: LogRequest) -> None:
        """Let it into the log, if this node leads and there is room."""
        if not self.is_leader:
            self.refuse_or_park(waiting.client, waiting.session, waiting.number)
        elif not self.room.takes(request):
            self.refuse(waiting.client, waiting.session, waiting.number, ErrorCode.DISK_FULL)
        elif not self._proposals.has_room(waiting.client, waiting.size):
            self.refuse(waiting.client, waiting.session, waiting.number, ErrorCode.OVERLOADED)
        else:
            self._proposals.gather(waiting, request)

    def _is_stranger(self, client: bytes) -> bool:
        """Whether this client has to log in first."""
        machine = self.machine
        is_limited = machine.keys_of(None) is not machine
        return is_limited and self._logins.user_of(client, machine) is None

    def _take_sample(self) -> None:
        machine, role = self.machine, self._role
        raft = role.term, node_of(role.leader_id), machine.applied_index
        done = machine.operations_executed, self.counters.reads, *self.counters.answers
        self.last_minutes.add(self.now_ms, *raft, *done, *self.last_minutes.measure())

    def _on_question(self, client: bytes, request: PublicRequest) -> None:
        if isinstance(request, LongQuestion):
            waiting = self._live_asked if isinstance(request, RaftViewRequest) else self._asked
            if len(waiting) < QUESTIONS_MAX:
                waiting.append((client, request))
            else:
                self.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
        elif not isinstance(request, Hello):
            if not self._status_asked:
                self._outgoing.to_raft.append(LogStatusRequest(SYSTEM_REGION))
            self._status_asked.append((client, request))
        elif request.version != VERSION:
            self.refuse(client, 0, request.request_id, ErrorCode.BAD_VERSION)
        else:
            leader, before_ms = self.leader_endpoint, self.machine.sessions.open_before_ms
            answer = welcome(self._about, self._limits, leader, before_ms, request.request_id)
            self.reply(client, answer)

    def _answer_questions(self) -> None:
        """Answer a few of the questions with long answers; the next turn goes on."""
        for _ in range(min(ANSWERED_MAX, len(self._asked))):
            client, request = self._asked.popleft()
            if isinstance(request, MembersRequest):
                self.reply(client, member_list(self._about, self.machine, request.request_id))
            elif isinstance(request, SamplesRequest):
                rows = self.last_minutes.rows(self.now_ms)
                self.reply(client, Samples(request.request_id, rows))
            elif isinstance(request, ClientsRequest):
                self._list_clients(client, request)

    def _list_clients(self, client: bytes, request: ClientsRequest) -> None:
        """List sessions and watches; they name keys, so a user with limited access is refused."""
        machine = self.machine
        if machine.keys_of(self._logins.user_of(client, machine)) is machine:
            watches, ahead_ms = self.reading.watches, self.ahead_ms
            self.reply(client, client_list(machine, watches, ahead_ms, request.request_id))
        else:
            self.refuse(client, 0, request.request_id, ErrorCode.PERMISSION_DENIED)

    def on_proposed(self, message: Proposed) -> None:
        """It has a place in the log; its answers come with that index."""
        self._proposals.place(message.number, message.term, message.log_index)

    def on_proposal_refused(self, message: ProposalRefused) -> None:
        """It never reached the log: tell its clients, nothing was executed, no time has passed."""
        number, elapsed_ms = self._told_time
        if number == message.number:
            self._elapsed_ms += elapsed_ms
        self._refuse_all(self._proposals.refused(message.number), message.code)

    def on_committed(self, message: Committed) -> None:
        """Apply, and answer the clients that wait here.

        An entry of another term is not what was proposed here: that one is overwritten.
        """
        size, stored = 0, self.machine.stores.stored_bytes
        for index, entry in enumerate(message.entries, message.first_index):
            answers = self.machine.apply(index, entry)
            requests, is_ours = self._proposals.committed(index, entry.term)
            if is_ours:
                self._answer_all(requests, answers)
            else:
                self._refuse_all(requests, ErrorCode.NOT_LEADER)
            size += len(entry.payload)
        self._applied_bytes += max(size, self.machine.stores.stored_bytes - stored)
        self._untold = Untold(self.machine.applied_index, self._untold.size + size)

    def on_role(self, message: RoleChanged) -> None:
        """A node that no longer leads does not know what becomes of its proposals.

        So its clients ask again: sessions make that safe, for an operation that did commit is
        answered and not repeated.
        """
        led, self._role = self.is_leader, message
        if self.is_leader and not led:
            self._elapsed_ms = 0
        if led and not self.is_leader:
            self._refuse_all(self._proposals.drop_gathered(), ErrorCode.NOT_LEADER)
            self._refuse_all(self._proposals.abandon(), ErrorCode.LEADERSHIP_LOST)
        if self.leader_endpoint:
            for _, client, session, number in self._parked:
                self.refuse(client, session, number, ErrorCode.NOT_LEADER)
            self._parked.clear()

    def on_marks(self, message: LogStatus) -> None:
        """The last part of a status, and of what was counted."""
        counted: Counted = ()
        for client, request in self._status_asked:
            if isinstance(request, StatusRequest):
                found = status(self._about, self._role, self.machine, message, request.request_id)
                self.reply(client, found)
                continue
            if not counted:  # once for all that ask: it takes a while
                has = gauges(self.machine, self.backlog, len(self.reading.watches), self.room)
                counted = *has, *self.counters.counted(), *message.counters
            self.reply(client, Counters(request.request_id, counted))
        self._status_asked.clear()

    def on_live(self, message: RaftView) -> None:
        """Raft has answered the last question."""
        self.reply(self._live_asker, message)
        self._live_asker = b""

    def on_space(self, message: DiskSpace) -> None:
        """The LogWriter tells how full the disk is; reads go on (O1)."""
        self.room.log = message

    def _must_write(self) -> bool:
        """Whether the log has to say something though no client writes.

        Something waits for time to pass, all members know a higher feature level, or a full disk
        keeps a history that is in the way. An idle cluster writes nothing.
        """
        machine = self.machine
        if not (self.is_leader and self._proposals.is_idle):
            return False
        if not self.room.has_space:
            is_changed = machine.revision > max(machine.compacted, FIRST_REVISION)
            return is_changed and self.room.has_space_for_deletions
        waits_ms = machine.waits_ms
        is_time_due = waits_ms is not None and self._elapsed_ms >= waits_ms
        return is_time_due or self.feature_level.next_level(self.now_ms, machine) > machine.level

    def _tell_wanted(self) -> None:
        """Operators want other members, or another leader."""
        machine = self.machine
        wanted, machine.wanted_leader = machine.wanted_leader, None
        if wanted is not None and self.is_leader:
            self._outgoing.to_raft.append(TransferLeadership(SYSTEM_REGION, wanted, BY_OPERATOR))
        if machine.members == self._members:
            return
        self._members = machine.members
        found = {node: member for node, member in self._members.items() if member}
        peers = tuple((node, valid_endpoint(member.peer)) for node, member in found.items())
        removed = tuple(self._members.keys() - found.keys())
        learners = tuple(node for node, member in found.items() if not member.votes)
        self._outgoing.to_raft.append(DesiredMembers(SYSTEM_REGION, peers, removed, learners))
        clients = {
            node: at for node, member in found.items() if (at := valid_endpoint(member.client))
        }
        self._about = self._about._replace(endpoints=self._about.endpoints | clients)

    def _tell_applied(self) -> None:
        index, size = self._untold
        if size >= UNTOLD_BYTES_MAX or self.now_ms - self._told_ms >= UNTOLD_MS_MAX:
            self._outgoing.to_raft.append(Applied(SYSTEM_REGION, index))
            self._untold = Untold(0, 0)
            self._told_ms = self.now_ms

    def _propose(self, entry: Gathered) -> None:
        """Have Raft append these requests, and the time that has passed, as one entry."""
        self._number += 1
        self._proposals.propose(self._number, entry)
        requests = tuple([request for _, request in entry])
        has_room = self.room.has_space
        oldest = self._retention.oldest if has_room else self.machine.revision
        compact = oldest if oldest > self.machine.compacted else 0
        level = self.feature_level.next_level(self.now_ms, self.machine)
        payload = encode_payload(Payload(level, self._elapsed_ms, compact, requests))
        if self._elapsed_ms:
            self._told_time = self._number, self._elapsed_ms
        self._elapsed_ms = 0
        is_small = not has_room and all(map(self.room.takes, requests))
        self._outgoing.to_raft.append(Propose(SYSTEM_REGION, self._number, payload, is_small))

    def refuse_or_park(self, client: bytes, session: int, number: int) -> None:
        """Name the leader; where there is none, wait for a while until there is one."""
        if self.leader_endpoint or len(self._parked) >= PARKED_MAX:
            self.refuse(client, session, number, ErrorCode.NOT_LEADER)
        else:
            self._parked.append((self.now_ms, client, session, number))

    def _answer_all(self, requests: tuple[Waiting, ...], answers: list[Answer]) -> None:
        """Of several Wrotes for one clerk the last says all: each holds what is unacknowledged."""
        wrote: dict[tuple[bytes, int], Answer] = {}
        for waiting, answer in zip(requests, answers, strict=False):
            if type(answer) is WriteResponse:
                wrote[waiting.client, waiting.session] = answer
            else:
                self._answer(waiting, answer)
        for (client, _), answer in wrote.items():
            self.reply(client, answer)

    def _answer(self, waiting: Waiting, answer: ClientReply) -> None:
        """Of an opening the log does not know the number that its clerk gave the request."""
        if not waiting.session:
            if isinstance(answer, SessionOpened):
                answer = answer._replace(request_id=waiting.number)
            elif isinstance(answer, ErrorResponse):
                answer = answer._replace(number=waiting.number)
        self.reply(waiting.client, answer)

    def _refuse_all(self, requests: tuple[Waiting, ...], reason: int) -> None:
        for client, session, number, _, _ in requests:
            self.refuse(client, session, number, reason)

    def refuse(self, client: bytes, session: int, number: int, reason: int) -> None:
        """Refuse a request, with the reason and the leader's address."""
        self.counters.refused[reason] += 1
        self.reply(client, ErrorResponse(session, number, reason, self.leader_endpoint))

    def reply(self, client: bytes, reply: ClientReply) -> None:
        """Answer a client at the end of this turn."""
        self._outgoing.replies.append((client, reply))


HANDLERS: dict[type, Callable[[Server, Any], None]] = {
    Proposed: Server.on_proposed,
    ProposalRefused: Server.on_proposal_refused,
    Committed: Server.on_committed,
    ReadIndexResponse: lambda server, message: server.reading.on_read_at(message),
    RoleChanged: Server.on_role,
    LogStatus: Server.on_marks,
    DiskSpace: Server.on_space,
    RaftView: Server.on_live,
    StateHashRequest: lambda server, message: server.hash_check.on_question(message),
    StateHashReply: lambda server, message: server.hash_check.on_answer(message, server.machine),
    SupportedLevel: lambda server, message: server.feature_level.on_told(message, server.now_ms),
}
