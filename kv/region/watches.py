"""The server side of watches, which are streams with credit.

The server keeps only a position and a credit for each watch, and reads its events from the history.
It therefore buffers nothing for a slow client, and a client that reopens a watch on another node
misses nothing.

The identical watches of a connection form a *group*, which has one position, one job and one
update. A watch starts in a group of its own, and leaves a shared one when it runs out of credit or
asks for a report. Groups merge when they reach the same position.
"""

from collections import Counter
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from itertools import islice

from ...messages.access import OPERATOR, READ, USERS
from ...messages.client import (
    WATCHES_PER_CLIENT_MAX,
    CheckWatches,
    ContinueWatch,
    OpenWatch,
    Operation,
    WatchedRange,
    WatchUpdate,
)
from ...messages.errors import ErrorCode
from ...messages.history import KeyRange, position_of
from ..commands import decode, encode
from ..commands.command import Rejected
from ..commands.scan import PINNED
from ..commands.watch import ESTABLISHED, Changes
from ..shares import watch_bytes
from ..state.view import LAG_REVISIONS_MAX, ReadView
from .range_index import RangeIndex
from .replica import Replica
from .scheduler import JOB_STEPS, Job, Lane, ReadScheduler
from .shared import NodeServices
from .watch_pages import EMPTY_PAGE, EventPage, MessageBuilder, PageReader

LISTED_PER_MS = 20
"""A connection's `CheckWatches` are answered at no more than this rate of watches."""

SILENCE_MS_MAX = 30_000
"""A connection's watches are dropped after this long without `OpenWatch` or `CheckWatches`."""

LEADERLESS_MS_MAX = 1_000
"""After this long without a known leader, a node redirects its watch clients to other nodes.

The node may be partitioned from the cluster, in which case its watches would get no events.
"""

UPDATE_BYTES = 32
"""The approximate size of an update without its events and watch IDs."""

ID_BYTES = 5
"""The approximate size of a watch ID in an update."""

WATCHES_PER_STEP = 8
"""Adding this many watches to an update, and charging their credit, is one step of work."""

SAMPLED_MAX, RANGES_MAX = 10_000, 100
"""`top_ranges` examines at most SAMPLED_MAX watches and returns at most RANGES_MAX ranges."""


class WatchState(Enum):
    """What a group is waiting for."""

    OPENING = auto()  # its first turn in the scheduler
    QUEUED = auto()  # a later turn
    IDLE = auto()  # a change to its range
    BLOCKED = auto()  # credit for its only watch
    CLOSED = auto()


@dataclass(slots=True, eq=False)
class WatchGroup:
    """The watches of one connection that get the same updates."""

    client: bytes
    credits: dict[int, int]  # by watch ID
    user: bytes | None  # whose quota its watches count against
    account: bytes
    size: int  # what that account is charged for each watch
    space: bytes
    command: Changes  # the range and options that it was opened with
    operation: Operation  # that command, as it was received
    position: tuple[int, int]  # the revision and offset up to which it has no unsent events
    sent: tuple[int, int]  # the position that the client knows of
    report_revision: int = 0  # if set, the client gets an update there even without events
    state: WatchState = WatchState.OPENING

    @property
    def trigger(self) -> KeyRange:
        """The range whose changes wake it. The empty key stands for every revision."""
        return (b"", b"") if self.report_revision else (self.command.start, self.command.end)

    @property
    def identity(self) -> Hashable:
        """What two groups must have in common to merge."""
        start, end, _, options, _, space = self.command
        owner = self.client, self.user, self.account
        keys = space, start, end
        return owner, keys, options | ESTABLISHED, self.position, self.sent, self.report_revision


@dataclass(slots=True)
class Watcher:
    """The watches of one client."""

    account: bytes
    checked_ms: int
    next_list_ms: int = 0
    check_id: int = 0  # of the `CheckWatches` that waits for its turn
    watches: dict[int, WatchGroup] = field(default_factory=dict)  # by watch ID

    def groups(self) -> list[WatchGroup]:
        """Return each group once."""
        return list(dict.fromkeys(self.watches.values()))


@dataclass(slots=True)
class IdleWatches:
    """The watches of one space that have no unsent events up to `revision`."""

    revision: int
    index: RangeIndex[WatchGroup] = field(default_factory=RangeIndex)


class Watches:
    """The watches of one region.

    Call `wake` between a change of the state and the scheduler's turn, and `send` after that turn.
    The methods that work on the index of idle watches are called through `run`.
    """

    def __init__(self, replica: Replica, scheduler: ReadScheduler, node: NodeServices) -> None:
        self.count = 0
        self.connections: dict[bytes, Watcher] = {}  # least recently checked first
        self._replica = replica
        self._clients = node.clients
        self._containment = node.containment
        self._work = node.work
        self._watches_per_user = node.limits.watches_per_user
        self._watch_budget = node.budgets.watches
        self._job_budget = node.budgets.jobs
        self._responses = node.budgets.responses
        self._scheduler = scheduler
        self._count_by_user = Counter[bytes | None]()
        self._idle: dict[bytes, IdleWatches] = {}  # by space
        self._users_revision = replica.system.machine.users_revision  # as of the last `wake`
        self._compacted = 0  # likewise
        self._leaderless_since_ms: int | None = None
        # These last for one turn.
        self._reader: PageReader | None = None
        self._views: dict[bytes, ReadView | None] = {}  # by connection
        self._messages: dict[bytes, list[MessageBuilder]] = {}
        self._served: dict[Hashable, WatchGroup] = {}  # by the identity that they had then

    def run[*Arguments](self, method: Callable[[*Arguments], None], *arguments: *Arguments) -> None:
        """Call a method of this object. If it has a bug, fail all watches and start afresh.

        The index may then be half changed, so that a watch would silently miss events.
        """
        try:
            method(*arguments)
        except Exception as error:  # noqa: BLE001
            self._containment.contain("watches", error)
            self._fail_all()

    def on_job_failed(self, job: Job) -> None:
        """Fail the watches that a job was serving when it raised an exception."""
        if isinstance(job.subject, WatchGroup):
            self._fail(job.subject)
        else:  # listing a connection's watches changes the index
            self._fail_all()

    def _fail_all(self) -> None:
        for group in self._all():
            self._fail(group)
        self.connections = {}
        self._idle = {}
        self._end_turn()

    def _fail(self, group: WatchGroup) -> None:
        """End a group's watches without the index or an update, in which the bug may be."""
        group.state = WatchState.CLOSED
        for watch_id in list(group.credits):
            if self._find(group.client, watch_id) is group:  # or else it has been merged
                self._release(group, watch_id)
                self._replica.refuse(group.client, 0, watch_id, ErrorCode.INTERNAL)

    def open(self, client: bytes, request: OpenWatch) -> None:
        """Open a watch from a validated request, replacing any with the same ID."""
        (operation,) = request.operations
        command = decode(operation)
        assert isinstance(command, Changes)
        self.run(self.close, client, request.request_id)
        connection = self._keep_alive(client)
        user = self._clients.user_of(client)
        space = command.space or b""
        start = (command.after, command.offset)
        account = connection.account
        size = watch_bytes(command.start, command.end)
        ids = {request.request_id: request.credit}
        group = WatchGroup(
            client, ids, user, account, size, space, command, operation, start, start
        )
        if command.offset:  # the client holds back the first part of that revision
            group.report_revision = command.after + 1
        has_room = self._watch_budget.allows(account, size)
        self._watch_budget.add(account, size)
        connection.watches[request.request_id] = group
        self.count += 1
        self._count_by_user[user] += 1
        self.run(self._start, group, has_room)

    def _start(self, group: WatchGroup, has_room: bool) -> None:  # noqa: FBT001
        user = group.user
        connection = self.connections[group.client]
        quota = self._watches_per_user
        if user != OPERATOR and 0 < quota < self._count_by_user[user]:
            self._end(group, ErrorCode.WATCH_QUOTA_EXCEEDED, quota)
        elif not has_room or len(connection.watches) > WATCHES_PER_CLIENT_MAX:
            self._end(group, ErrorCode.SHARE_EXCEEDED)
        elif not self._job_budget.allows((Lane.WATCH, group.account), group.size):
            self._end(group, ErrorCode.OVERLOADED)  # closed watches keep their place in the queue
        elif self._is_in_unsharded_named_space(group) or self._is_far_ahead(group):
            # A lagging node may lack the space, still have an older one of the same name, or not
            # know that the region has merged with one whose revisions are much higher.
            self._scheduler.add_linearizable(self._job(group))
        else:
            self._scheduler.add(self._job(group))

    def resume(self, client: bytes, request: ContinueWatch) -> None:
        """Give a watch more credit, or a revision to report."""
        if group := self._find(client, request.request_id):
            group.credits[request.request_id] += request.credit
            if request.report_revision:
                group = self._detach(group, request.request_id)
            self._queue(group)
            group.report_revision = request.report_revision or group.report_revision

    def close(self, client: bytes, watch_id: int) -> None:
        """Remove a watch if it is open, without telling its client."""
        if group := self._find(client, watch_id):
            self._release(group, watch_id)
            if not group.credits:
                self._discard(group)

    def _release(self, group: WatchGroup, watch_id: int) -> None:
        del group.credits[watch_id]
        del self.connections[group.client].watches[watch_id]
        self._watch_budget.add(group.account, -group.size)
        self.count -= 1
        self._count_by_user[group.user] -= 1

    def check(self, client: bytes, request: CheckWatches) -> None:
        """Keep a connection's watches alive, and queue a job that lists them."""
        if client not in self.connections:  # it may not have logged in, so nothing is kept for it
            if request.request_id:
                self._send(client, MessageBuilder(request.request_id))
            return
        connection = self._keep_alive(client)
        if request.request_id and connection.checked_ms < connection.next_list_ms:
            self._replica.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
            return
        if request.request_id and not connection.check_id:
            job = Job(Lane.WATCH, connection.account, client, 0, self._list, connection)
            self._scheduler.add(job)
        connection.check_id = request.request_id or connection.check_id

    def wake(self) -> None:
        """Queue the idle watches that the entries applied since the last turn may affect."""
        machine = self._replica.machine
        system = self._replica.system
        has_outdated_users = self._replica.is_sharded and not system.may_authorize
        if has_outdated_users:
            self.redirect_all()
        affects_all = machine.is_sealed or system.machine.users_revision != self._users_revision
        self._users_revision = system.machine.users_revision
        for name, idle in self._idle.items():
            revision = self._revision_of(name)
            if revision != idle.revision or affects_all:
                for group in idle.index.all() if affects_all else self._affected(name, idle):
                    self._queue(group)
                idle.revision = revision
        if machine.compacted != self._compacted:
            self._compacted = machine.compacted
            for group in self._all():  # each client needs a position at which it can reopen
                if group.sent < (machine.compacted, 0) and group.space != USERS:
                    self._queue(group)
                    group.report_revision = group.report_revision or machine.compacted

    def send(self) -> None:
        """Send one message to each connection that has updates, or several if they are large."""
        for client, messages in self._messages.items():
            for message in messages:
                self._send(client, message)
        self._end_turn()

    def _end_turn(self) -> None:
        self._reader = None
        self._views = {}
        self._served = {}
        self._messages = {}

    def expire(self, now_ms: int) -> None:
        """Drop the watches of silent clients, and all watches if there has long been no leader."""
        replica = self._replica
        is_current = replica.is_leader or replica.leader_endpoint or replica.machine.is_sealed
        if is_current or not self.count:
            self._leaderless_since_ms = None
        elif self._leaderless_since_ms is None:
            self._leaderless_since_ms = now_ms
        elif now_ms - self._leaderless_since_ms >= LEADERLESS_MS_MAX:
            self._leaderless_since_ms = None
            self.redirect_all()
        while self.connections:
            client, connection = next(iter(self.connections.items()))
            if now_ms - connection.checked_ms < SILENCE_MS_MAX:
                break
            for watch_id in list(connection.watches):
                self.close(client, watch_id)
            del self.connections[client]
        self._idle = {name: idle for name, idle in self._idle.items() if idle.index}

    def redirect_all(self) -> None:
        """End all watches, so that their clients reopen them on another node."""
        for group in self._all():
            self._end(group, ErrorCode.NOT_LEADER)
        self.send()

    def top_ranges(self) -> tuple[WatchedRange, ...]:
        """Return the most watched ranges, based on a sample if there are very many watches."""
        groups = (group for each in self.connections.values() for group in each.watches.values())
        sample = islice(groups, SAMPLED_MAX)
        counts = Counter([(each.space, each.command.start, each.command.end) for each in sample])
        return tuple([WatchedRange(*key, count) for key, count in counts.most_common(RANGES_MAX)])

    def _all(self) -> list[WatchGroup]:
        return [group for each in self.connections.values() for group in each.groups()]

    def _find(self, client: bytes, watch_id: int) -> WatchGroup | None:
        connection = self.connections.get(client)
        return connection.watches.get(watch_id) if connection else None

    def _keep_alive(self, client: bytes) -> Watcher:
        account = self._clients.account_of(client)
        now_ms = self._replica.timers.now_ms
        connection = self.connections.pop(client, None) or Watcher(account, now_ms)
        connection.account = account  # the client may have logged in since
        connection.checked_ms = now_ms
        self.connections[client] = connection
        return connection

    def _is_in_unsharded_named_space(self, group: WatchGroup) -> bool:
        return bool(group.space) and not self._replica.is_sharded

    def _is_far_ahead(self, group: WatchGroup) -> bool:
        machine = self._replica.machine
        is_serving = machine.shard is not None and not machine.is_sealed
        return is_serving and group.command.after > machine.revision + LAG_REVISIONS_MAX

    def _revision_of(self, space: bytes) -> int:
        machine = self._replica.machine
        return machine.users_revision if space == USERS else machine.revision

    def _affected(self, name: bytes, idle: IdleWatches) -> list[WatchGroup]:
        machine = self._replica.machine
        space = machine.catalog.spaces.get(name)
        if space is None or not machine.retention.has_events(space, idle.revision):
            return idle.index.all()
        keys = machine.keyspaces[space.database].changed_keys(position_of(idle.revision + 1, 0))
        return idle.index.all() if keys is None else idle.index.matching([b"", *keys])

    def _job(self, group: WatchGroup) -> Job:
        first = next(iter(group.credits))  # only a job that opens a watch is refused by its ID
        return Job(Lane.WATCH, group.account, group.client, first, self._serve, group, group.size)

    def _detach(self, group: WatchGroup, watch_id: int) -> WatchGroup:
        """Give a watch a group of its own. If that is new, it is blocked until it is queued."""
        if len(group.credits) == 1:
            return group
        credit = group.credits.pop(watch_id)
        alone = replace(group, credits={watch_id: credit}, state=WatchState.BLOCKED)
        if group.state is WatchState.IDLE:
            alone.position = max(group.position, (self._idle[group.space].revision, 0))
        self.connections[group.client].watches[watch_id] = alone
        return alone

    def _block(self, group: WatchGroup) -> int:
        """Make a group's watches without credit wait, each on its own. Return the work done."""
        exhausted = [watch_id for watch_id, credit in group.credits.items() if credit <= 0]
        for watch_id in exhausted:
            self._detach(group, watch_id).state = WatchState.BLOCKED
        return JOB_STEPS * len(exhausted)

    def _merge(self, group: WatchGroup) -> bool:
        """Move a group's watches to an identical group of this turn, if there is one."""
        watches = self.connections[group.client].watches
        if len(watches) == len(group.credits):
            return False
        identity = group.identity
        other = self._served.get(identity, group)
        is_running = other.state in (WatchState.IDLE, WatchState.QUEUED)
        if other is group or not is_running or other.identity != identity:
            self._served[identity] = group
            return False
        other.credits |= group.credits
        watches.update(dict.fromkeys(group.credits, other))
        self._discard(group)
        return True

    def _discard(self, group: WatchGroup) -> None:
        if group.state is WatchState.IDLE:
            self._idle[group.space].index.remove(group.trigger, group)
        group.state = WatchState.CLOSED

    def _queue(self, group: WatchGroup) -> None:
        if group.state is WatchState.IDLE:
            idle = self._idle[group.space]
            idle.index.remove(group.trigger, group)
            group.position = max(group.position, (idle.revision, 0))
        elif group.state is not WatchState.BLOCKED:
            return
        group.state = WatchState.QUEUED
        self._scheduler.add(self._job(group))

    def _serve(self, job: Job) -> int:
        """Send a group its next page, decide what it waits for next, and return the work done."""
        group: WatchGroup = job.subject
        if group.state is WatchState.CLOSED:
            return 0
        machine = self._replica.machine
        reader = self._reader = self._reader or PageReader(ReadView(machine, None, 0))
        reader.view.reset_steps()
        try:
            page = self._read(group, reader)
        except Rejected as rejected:
            self._clients.audit_rejection(group.client, group.operation, rejected.code)
            self._end(group, rejected.code, rejected.limit)
            return reader.view.steps
        steps = reader.view.steps
        revision = self._revision_of(group.space)
        if page.changes and min(group.credits.values()) <= 0:
            steps += self._block(group)
            if group.state is WatchState.BLOCKED:
                return steps
        group.position = page.revision, page.offset
        is_reported = 0 < group.report_revision <= page.revision
        if is_reported:
            group.report_revision = 0
        _, sent_offset = group.sent
        completes_revision = sent_offset and not page.offset
        if page.changes or is_reported or completes_revision:
            steps += self._update(group, page)
        self._work.add(group.client, [group.operation], steps, len(page.changes), page.size)
        if self._merge(group):
            return steps + len(group.credits) // WATCHES_PER_STEP
        if page.revision < revision or machine.is_sealed:
            group.state = WatchState.QUEUED
            self._scheduler.add(self._job(group))
        else:
            if group.space not in self._idle:
                self._idle[group.space] = IdleWatches(revision)
            self._idle[group.space].index.add(group.trigger, group)
            group.state = WatchState.IDLE
        return steps

    def _read(self, group: WatchGroup, reader: PageReader) -> EventPage:
        """Return a group's next page, or raise Rejected with the error that ends its watches."""
        replica = self._replica
        client = group.client
        is_new = group.state is WatchState.OPENING
        start, end, _, options, _, space = group.command
        after, offset = group.position
        if not is_new:
            options |= ESTABLISHED
        command = Changes(start, end, after, options, offset, space)
        if client not in self._views:
            self._views[client] = replica.read_view(self._clients.user_of(client))
        if (view := self._views[client]) is None:
            raise Rejected(ErrorCode.UNAUTHENTICATED)
        if replica.machine.shard and (code := replica.machine.read_error(encode(command))):
            raise Rejected(code)
        if view.guard is not None:
            view.guard.check(READ, group.space, start, end)
        try:
            return reader.read(command)
        except Rejected as rejected:
            if rejected.code != ErrorCode.FUTURE_REVISION:
                raise
            if (
                is_new
                and options & (ESTABLISHED | PINNED)
                and self._is_in_unsharded_named_space(group)
            ):
                # This node is not lagging, so the revision is from a dropped sharded space.
                oldest = replica.machine.retention.oldest_retained(view.catalog.spaces[group.space])
                raise Rejected(ErrorCode.COMPACTED, oldest + 1) from None
            return EventPage(after, offset, (), 0)

    def _list(self, job: Job) -> int:
        """Answer a connection's `CheckWatches`."""
        client = job.client
        connection: Watcher = job.subject
        if connection is not self.connections.get(client):
            return 0
        self._messages.setdefault(client, []).append(MessageBuilder(connection.check_id))
        for group in connection.groups():
            if group.state is WatchState.BLOCKED:
                # Its credit may have been lost, so have it reopened.
                self.close(client, *group.credits)
                continue
            if group.state is WatchState.IDLE:
                group.position = max(group.position, (self._idle[group.space].revision, 0))
            self._update(group, EMPTY_PAGE)
            if group.state is WatchState.IDLE:
                self._merge(group)
        connection.check_id = 0
        connection.next_list_ms = (
            self._replica.timers.now_ms + len(connection.watches) // LISTED_PER_MS
        )
        return 2 * len(connection.watches)

    def _end(self, group: WatchGroup, code: int, limit: int = 0) -> None:
        self._update(group, EMPTY_PAGE, code, limit)
        for watch_id in list(group.credits):
            self.close(group.client, watch_id)

    def _update(self, group: WatchGroup, page: EventPage, code: int = 0, limit: int = 0) -> int:
        """Tell the client a group's position and the events before it. Return the work done."""
        messages = self._messages.setdefault(group.client, [])
        if not (messages and messages[-1].has_room_for(page)):
            messages.append(MessageBuilder())
        message = messages[-1]
        steps_before = message.steps
        index = message.index_of(page)
        ids = tuple(group.credits)
        message.updates.append(WatchUpdate(ids, *group.sent, *group.position, index, code, limit))
        message.size += UPDATE_BYTES + ID_BYTES * len(ids)
        group.sent = group.position
        for watch_id in ids:
            group.credits[watch_id] -= page.size
        return message.steps - steps_before + len(ids) // WATCHES_PER_STEP

    def _send(self, client: bytes, message: MessageBuilder) -> None:
        if self._responses.has_capacity(client, message.size):
            events = message.build(self._replica.id, self._replica.machine.revision)
            self._responses.send(client, events, message.size)
            return
        for update in message.updates:
            for watch_id in update.watches:
                self.close(client, watch_id)
                self._replica.refuse(client, 0, watch_id, ErrorCode.OVERLOADED)
