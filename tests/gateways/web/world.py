"""Real Raft cores on a simulated network, a gateway that polls them, and what really happened.

Times are microseconds. Everything is determined by the seed.
"""

import heapq
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Any, NamedTuple

from kvorum.actors.clerk.poller import NO_RATES, NodeReport
from kvorum.client.admin.monitor import ClusterStatus, NodeStatus
from kvorum.config import load, local_nodes
from kvorum.gateways.web.model.cluster import ClusterModel
from kvorum.messages.client import Status
from kvorum.messages.peer import Message
from kvorum.messages.supervisor import ChildState
from kvorum.raft import core
from kvorum.raft.core import Action, Change
from kvorum.raft.state.record import RaftConfig, Role
from tests.raftstore.traced import TracedServer

MS = 1_000
TICK = 10 * MS
POLL = 100 * MS
START = 1_000_000 * MS
ADDRESSES = local_nodes(7100, 7)
RESPONDING = {ChildState.RUNNING, ChildState.PARTITIONED}


class Conditions(NamedTuple):
    """What differs between two worlds, besides their seeds."""

    nodes: int = 3
    config: RaftConfig = RaftConfig()
    latency_max: int = 1 * MS  # of the network, and of the disks
    loss: float = 0  # this is also the probability that a message arrives twice
    clock_error_max: int = 0  # of the gateway's estimate of each node's clock
    sample_every: int = 1
    is_supervised: bool = True


class Truth(NamedTuple):
    """The state that a node had from `since` until its next one."""

    since: int
    process: ChildState
    role: str
    term: int
    leader: int
    voted_for: int
    quorum: int | None  # None during joint consensus, or if its own vote does not count
    first: int
    last: int
    commit: int
    applied: int
    terms: tuple[int, ...]  # of the entries from `first` to `last`


class Node(TracedServer):
    """A server that remembers each of its states."""

    disk_paused = True

    def __init__(self, world: World, number: int, voters: tuple[int, ...]) -> None:
        self.history: list[Truth] = []
        self.process = ChildState.RUNNING
        self.process_since = world.now
        self.unread: list[Callable[[], None]] = []  # while it is paused
        self._world = world
        error = world.conditions.clock_error_max
        self.clock_error = world.random.randint(-error, error)
        offset = world.random.randrange(10**9, 10**12) if error else 0
        super().__init__(
            number, lambda: world.now + offset, voters=voters, config=world.conditions.config
        )

    def set_process(self, state: ChildState) -> None:
        self.process, self.process_since = state, self._world.now
        self._remember()

    def call(self, event, *args, **kwargs):  # noqa: ANN002, ANN003 - passed on to `event`
        result = super().call(event, *args, **kwargs)
        self._remember()
        return result

    def _send(self, *messages: Message) -> None:
        self._remember()
        super()._send(*messages)

    def _remember(self) -> None:
        raft, log = self.raft, self.raft.log
        voters, outgoing, *_ = raft.membership
        truth = Truth(
            self._world.now,
            self.process,
            *(raft.role.value, raft.current_term, raft.leader_id, raft.voted_for),
            None if outgoing or self.server_id not in voters else len(voters) // 2 + 1,
            *(log.truncated_index + 1, log.last_index, raft.commit_index, raft.last_applied),
            self.terms(),
        )
        if not self.history or self.history[-1][1:] != truth[1:]:
            self.history.append(truth)


class World:
    """A cluster, and the model of a gateway that polls it while its page is open.

    Attributes:
        sent: When each message was sent.
        received: When each message was handled.
        is_open: Whether the page is open.
        is_watched_elsewhere: Whether another node's page is open, so that the nodes trace appends.
        cut: Nodes that cannot reach the others. Unlike a partition, the supervisor does not know.
    """

    def __init__(self, seed: int, conditions: Conditions) -> None:
        self.random = Random(seed)
        self.conditions = conditions
        self.now = START
        self.sent: list[tuple[int, Message]] = []
        self.received: list[tuple[int, Message]] = []
        self.is_open = self.is_watched_elsewhere = False
        self.cut: set[int] = set()
        self.model = ClusterModel(load(None, nodes=conditions.nodes), None, 0.0)
        self.nodes: dict[int, Node] = {}
        self._events: list[tuple[int, int, Callable[[], object]]] = []
        self._numbers = count()
        self._link_free_at: dict[tuple[int, int], int] = {}
        self._writes: dict[int, object] = {}  # by node, the write whose completion is scheduled
        voters = tuple(range(1, conditions.nodes + 1))
        for number in voters:
            self._create(number, voters)
        self._after(POLL, self._poll)

    def run(self, milliseconds: int) -> None:
        end = self.now + milliseconds * MS
        while self._events[0][0] <= end:
            time, _, action = heapq.heappop(self._events)
            self.now = max(time, self.now + 10)  # a node's rows need distinct times
            action()
        self.now = max(self.now, end)

    @property
    def leader(self) -> Node | None:
        """The running leader with the highest term."""
        running = (node for node in self.nodes.values() if node.process is ChildState.RUNNING)
        leaders = (node for node in running if node.raft.role is Role.LEADER)
        return max(leaders, key=lambda node: node.raft.current_term, default=None)

    def open_page(self) -> None:
        if not self.is_open:
            self.is_open = True
            self.model.resume(self.now)

    def call(self, node: Node, event: Callable[..., Any], *args: object) -> None:
        """Call a function of a node's Raft core, unless the node is dead or paused."""
        if node.process in RESPONDING:
            node.call(event, *args)
            self._flush(node)

    def write(self, entries: int) -> None:
        if leader := self.leader:
            self.call(leader, core.propose, (b"x",) * entries)

    def recover(self, node: Node) -> None:
        """Restart, resume or reconnect a node."""
        was_killed = node.process is ChildState.KILLED
        node.set_process(ChildState.RUNNING)
        unread, node.unread = node.unread, []
        if was_killed:
            node.restart()
            self._flush(node)
        else:
            for action in unread:
                self._after(0, action)

    def change_members(self, *changes: Change) -> None:
        """Propose a change of membership, after starting the nodes that it adds."""
        if leader := self.leader:
            for action, number in changes:
                if action is Action.ADD_LEARNER and number not in self.nodes:
                    self._create(number, ())
            self.call(leader, core.propose_membership, changes)

    def compact(self, node: Node) -> None:
        if node.process in RESPONDING:
            node.save()
            self._flush(node)

    def _create(self, number: int, voters: tuple[int, ...]) -> None:
        node = self.nodes[number] = Node(self, number, voters)
        self._after(self.random.randrange(TICK), partial(self._tick, node))

    def _after(self, delay: int, action: Callable[[], object]) -> None:
        heapq.heappush(self._events, (self.now + delay, next(self._numbers), action))

    def _latency(self) -> int:
        return self.random.randint(100, self.conditions.latency_max)

    def _tick(self, node: Node) -> None:
        self.call(node, core.tick)
        self._after(TICK, partial(self._tick, node))

    def _flush(self, node: Node) -> None:
        """Put a node's messages on the network, and its write on the disk."""
        for message in node.outbox:
            self.sent.append((self.now, message))
            chance = self.random.random()
            copies = 0 if chance < self.conditions.loss else 1 + (chance > 1 - self.conditions.loss)
            for _ in range(copies if self._is_connected(message) else 0):
                link = message.source, message.target
                arrival = max(self.now + self._latency(), self._link_free_at.get(link, 0))
                self._link_free_at[link] = arrival
                self._after(arrival - self.now, partial(self._deliver, message))
        node.outbox.clear()
        if node.writing is not None and self._writes.get(node.server_id) is not node.writing:
            self._writes[node.server_id] = node.writing
            self._after(self._latency(), partial(self._finish_write, node, node.writing))

    def _is_connected(self, message: Message) -> bool:
        ends = message.source, message.target
        is_partitioned = any(self.nodes[end].process is ChildState.PARTITIONED for end in ends)
        return not is_partitioned and (message.source in self.cut) == (message.target in self.cut)

    def _deliver(self, message: Message) -> None:
        node = self.nodes[message.target]
        if node.process is ChildState.PAUSED:
            node.unread.append(partial(self._deliver, message))
        elif node.process is ChildState.RUNNING:
            self.received.append((self.now, message))
            self.call(node, core.step, message)

    def _finish_write(self, node: Node, write: object) -> None:
        if node.process is ChildState.PAUSED:
            node.unread.append(partial(self._finish_write, node, write))
        elif node.process in RESPONDING and node.writing is write:
            node.finish_write()
            self._flush(node)

    def _poll(self) -> None:
        self._after(POLL, self._poll)
        every = self.conditions.sample_every
        responding = [node for node in self.nodes.values() if node.process in RESPONDING]
        if self.is_watched_elsewhere:
            for node in responding:
                node.view(after=node.clock(), every=every)
        if not self.is_open:
            return
        statuses = tuple(map(self._status, self.nodes.values()))
        self.model.on_status(ClusterStatus("kvorum", statuses, {}, {}))
        for node in responding:
            view = node.view(self.model.trace_cursor(node.server_id), every)
            middle, error = self.now + node.clock_error, self.conditions.clock_error_max
            self.model.on_raft_view(node.server_id, view, middle - error, middle + error)
        self.model.next_frame(self.now)

    def _status(self, node: Node) -> NodeStatus:
        address, raft = ADDRESSES[node.server_id - 1], node.raft
        status = NodeStatus(address)
        if node.process in RESPONDING:
            role = raft.role.value, raft.leader_id, raft.current_term
            indexes = raft.commit_index, raft.last_applied
            fields = Status(1, "kvorum", node.server_id, address.name, *role, *indexes, 0, 0, 0, 7)
            status.report = NodeReport(fields, self.now / 1e6, (), {}, NO_RATES)
        if self.conditions.is_supervised:
            status.state, status.pid = node.process, 7
            status.since_ms = node.process_since // MS
        return status
