"""Runs the production classes in one thread, as if each node and client had a core of its own.

Time is virtual: it advances with each function call, message and sync. Input accumulates while a
core is busy, so batches form as they do in a real cluster, but the same way in every run. The
actors' sockets and event loops are not run; `MESSAGE_US` stands for them. The virtual time only
decides the batches, and is too rough to predict throughput.
"""

import sys
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Generator, Iterable, Sequence
from functools import partial
from heapq import heappop, heappush
from itertools import count
from pathlib import Path
from random import Random
from types import FrameType
from typing import Any

from kvorum.actors.connections.peers import BULK_MESSAGES
from kvorum.actors.kvserver.actor import TICK_MS as SERVER_TICK_MS
from kvorum.bench.scale_out import loads
from kvorum.client import Request
from kvorum.config import Config
from kvorum.config.raft import raft_config
from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.outcomes import NEVER, Ok
from kvorum.kv.placement.peers import StoreSetup
from kvorum.kv.placement.settings import PlacementSettings
from kvorum.messages import client_codec, envelope
from kvorum.messages.errors import ErrorCode
from kvorum.messages.hello import node_of
from kvorum.messages.peer import SYSTEM_REGION, PeerMessage
from kvorum.sim import wiring
from kvorum.storage.identity import Identity
from kvorum.storage.lmdb_env import open_log
from kvorum.storage.log import LogStore
from kvorum.storage.log_writer import LogWriter
from kvorum.storage.reserve import Reserve
from tests.budgets.work import LIMITS

# Round figures for a 2 GHz core, on which an unsharded put takes its leader about 130 us.
CALL_US = 2
MESSAGE_US = 20  # to send or receive one, also between threads
SYNC_US = 100
NETWORK_US = 100  # one way; the only one of these that does not occupy a core

CONFIG = Config()
RAFT_TICK_US = 1_000 * CONFIG.raft.tick_ms
WAIT_US_MAX = 300_000_000

Action = Callable[[], object]
Task = Generator[Request[Any], Any]
"""An application's thread: it yields requests, and is sent their results."""


class World:
    """The nodes, the clients and their queue of events.

    Attributes:
        now_us: The time on the core that is running.
        is_counting: Whether calls are counted and take time. Setting up is faster without that.
    """

    def __init__(self, directory: Path, nodes: int, clients: int) -> None:
        self.now_us = 0
        self.is_counting = False
        self._events: list[tuple[int, int, Action]] = []
        self._tickets = count()
        self._running = Core(self)
        self.endpoints = {node: f"node{node}:1" for node in range(1, nodes + 1)}
        self.nodes = {
            endpoint: Node(self, node, directory / str(node))
            for node, endpoint in self.endpoints.items()
        }
        self.clients = [Client(self, number) for number in range(clients)]

    def now_s(self) -> float:
        return self.now_us / 1e6

    def at(self, time_us: int, action: Action) -> None:
        heappush(self._events, (time_us, next(self._tickets), action))

    def run_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self.now_us, _, action = heappop(self._events)
            if self.now_us > WAIT_US_MAX:
                raise AssertionError("the modeled cluster makes no progress")
            action()

    def run_for(self, seconds: float) -> None:
        end_s = self.now_s() + seconds
        self.run_until(lambda: self.now_s() >= end_s)

    def run_on(self, its_core: Core, turn: Action) -> None:
        """Run a thread's turn, and charge its work to a core."""
        self._running = its_core
        previous = sys.gettrace()
        sys.settrace(self._on_call if self.is_counting else None)
        try:
            turn()
        finally:
            sys.settrace(previous)

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> None:
        is_model = frame.f_globals.get("__package__") in (__package__, loads.__package__)
        if not is_model and frame.f_code.co_filename != wiring.__file__:
            self._running.calls[frame.f_code.co_qualname] += 1
            self.now_us += CALL_US

    def on_syncs(self, syncs: int) -> None:
        self._running.syncs += syncs
        self.now_us += syncs * SYNC_US

    def send(self, target: Thread, handle: Callable[..., object], *arguments: object) -> None:
        """Send a message, for which the `target` thread will call `handle(*arguments)`."""
        self.now_us += MESSAGE_US
        delay_us = 0
        if target.core is not self._running:
            delay_us = NETWORK_US
            self._running.messages += 1
            target.core.messages += 1
        self.at(self.now_us + delay_us, partial(target.put, partial(handle, *arguments)))

    def on_received(self) -> None:
        self.now_us += MESSAGE_US


class Core:
    """Runs the turns of one process's threads in the order of their input, and counts the work."""

    def __init__(self, world: World) -> None:
        self.world = world
        self._ready: deque[Thread] = deque()
        self._is_busy = False
        self.reset_counts()

    def reset_counts(self) -> None:
        self.calls = defaultdict[str, int](int)  # by function
        self.messages = 0  # over the network, sent and received
        self.syncs = 0
        self.busy_us = 0

    def wake(self, thread: Thread) -> None:
        if thread not in self._ready:
            self._ready.append(thread)
        if not self._is_busy:
            self._is_busy = True
            self.world.at(self.world.now_us, self._run_next)

    def _run_next(self) -> None:
        self._is_busy = bool(self._ready)
        if self._ready:
            started_us = self.world.now_us
            self.world.run_on(self, self._ready.popleft().turn)
            self.busy_us += self.world.now_us - started_us
            self.world.at(self.world.now_us, self._run_next)


class Thread:
    """An actor's inbox and timer."""

    def __init__(self, its_core: Core, turn: Action) -> None:
        self.core = its_core
        self.turn = turn
        self._inbox: list[Action] = []
        self._due_us = 0
        its_core.wake(self)

    def put(self, message: Action) -> None:
        self._inbox.append(message)
        self.core.wake(self)

    def handle_messages(self) -> None:
        for handle in self._inbox:
            self.core.world.on_received()
            handle()
        self._inbox.clear()

    def sleep_until(self, due_us: int) -> None:
        """Take another turn at this time, unless a message causes one earlier."""
        world = self.core.world
        due_us = max(due_us, world.now_us + 1)
        if due_us != self._due_us:
            self._due_us = due_us
            world.at(due_us, partial(self._on_timer, due_us))

    def _on_timer(self, due_us: int) -> None:
        if due_us == self._due_us:
            self.core.wake(self)


class Node:
    """A node's four actors, connected as in actors/node/wiring.py. It flushes only on request."""

    def __init__(self, world: World, node: int, directory: Path) -> None:
        self._world = world
        self._id = node
        self.core = Core(world)
        self._server_thread = Thread(self.core, self._turn_server)
        self._raft_thread = Thread(self.core, self._turn_raft)
        self._log_thread = Thread(self.core, self._turn_log_writer)
        self._state_thread = Thread(self.core, self._turn_state_writer)
        self._tick_due_us = Random(node).randrange(RAFT_TICK_US)
        self._log_batch: list[Any] = []
        saved = wiring.empty_log(world.endpoints)
        self._store = wiring.start_store(
            node, saved, raft_config(CONFIG), tick_ms=CONFIG.raft.tick_ms
        )
        self._storage = wiring.StorageNode(
            directory,
            wiring.node_info(node, world.endpoints),
            world.endpoints,
            LIMITS._replace(history_ms=loads.HISTORY_MS),
            clock=world.now_s,
            store=StoreSetup(settings=PlacementSettings(region_load_max=0)),
            is_new_cluster=True,
        )
        self.server = self._storage.server
        self._state_writer = self._storage.state_writer
        self._log = LogStore(open_log(directory / "log", Identity(wiring.CLUSTER, node)), 0)
        self._log.reset(SYSTEM_REGION, saved.hard_state, saved.base)
        reserve = Reserve(directory / "reserve", 0)
        self._log_writer = LogWriter(self._log, reserve, world.now_s, wiring.ignore_event)
        self._tick_server()

    def close(self) -> None:
        self._storage.close()
        self._log.disk.environment.close()

    def flush(self) -> None:
        """Start writing the changes of all regions to disk."""
        self._server_thread.put(self._storage.request_flush)

    def send_request(self, client: int, frame: bytes) -> None:
        """Send a client's frame to this node."""
        self._world.send(self._server_thread, self.server.on_frame, b"%d" % client, frame)

    def send_envelope(self, frame: bytes) -> None:
        """Send another node's frame to this node."""
        self._world.send(self._raft_thread, self._on_envelope, frame)

    def _on_envelope(self, frame: bytes) -> None:
        self._store.on_remote(envelope.unpack_messages(envelope.unpack_envelope(frame)))

    def _send_local(
        self, target: Thread, handle: Callable[[list[Any]], object], messages: Sequence[Any]
    ) -> None:
        if messages:
            self._world.send(target, handle, wiring.between_threads(messages))

    def _tick_server(self) -> None:
        self.server.tick(self._world.now_s())
        self.server.timers.call_within(SERVER_TICK_MS, self._tick_server)

    def _turn_server(self) -> None:
        world, server = self._world, self.server
        server.timers.advance(world.now_us // 1_000)
        self._server_thread.handle_messages()
        to_raft, to_state_writer, replies = server.turn(world.now_us // 1_000)
        for client, frame in wiring.sent_frames(server, replies):
            world.clients[int(client)].send_reply(world.endpoints[self._id], frame)
        self._send_local(self._raft_thread, self._store.on_local, to_raft)
        self._send_local(self._state_thread, self._on_state_requests, to_state_writer)
        due_us = world.now_us + 1_000 if server.needs_turn else 1_000 * server.timers.due_ms
        self._server_thread.sleep_until(due_us)

    def _turn_raft(self) -> None:
        started_us = self._world.now_us
        while self._tick_due_us <= started_us:
            self._tick_due_us += RAFT_TICK_US
            self._store.tick()
        self._raft_thread.handle_messages()
        to_peers, to_server, to_writer, *_ = self._store.turn()
        self._send_to_peers(to_peers)
        self._send_local(self._log_thread, self._log_batch.extend, to_writer)
        self._send_local(self._server_thread, self._on_raft_output, to_server)
        self._raft_thread.sleep_until(self._tick_due_us + self._store.idle_ticks() * RAFT_TICK_US)

    def _send_to_peers(self, messages: Iterable[PeerMessage]) -> None:
        by_connection = defaultdict[tuple[int, bool], list[PeerMessage]](list)
        for message in messages:
            by_connection[node_of(message.target), type(message) in BULK_MESSAGES].append(message)
        for (node, _), batch in by_connection.items():
            for frame in envelope.pack_messages(wiring.CLUSTER, self._id, node, (1, 1), batch):
                self._world.nodes[self._world.endpoints[node]].send_envelope(frame)

    def _on_raft_output(self, messages: list[Any]) -> None:
        for message in messages:
            self.server.on_raft(message)

    def _turn_log_writer(self) -> None:
        self._log_thread.handle_messages()
        responses = self._log_writer.write(self._log_batch)
        self._log_batch.clear()
        self._send_local(self._raft_thread, self._store.on_local, responses)

    def _turn_state_writer(self) -> None:
        self._state_thread.handle_messages()
        if self._state_writer.has_copies:
            responses = self._state_writer.copy_step()
            self._send_local(self._server_thread, self._on_state_responses, responses)
            self.core.wake(self._state_thread)

    def _on_state_requests(self, requests: list[Any]) -> None:
        for request in requests:
            responses = self._state_writer.handle(request)
            self._send_local(self._server_thread, self._on_state_responses, responses)

    def _on_state_responses(self, responses: list[Any]) -> None:
        for response in responses:
            self.server.on_state_writer(response)


class Client:
    """A clerk, and the application's tasks that use it.

    Attributes:
        tasks: The number of unfinished tasks.
    """

    def __init__(self, world: World, number: int) -> None:
        self.tasks = 0
        self.core = Core(world)
        self._world = world
        self._number = number
        self._thread = Thread(self.core, self._turn)
        self._clerk = ClerkCore(world.endpoints.values(), Random(number), 0)

    def start(self, task: Task) -> None:
        self.tasks += 1
        self._thread.put(partial(self._resume, task, None))

    def send_reply(self, endpoint: str, frame: bytes) -> None:
        """Send a node's frame to this client."""
        self._world.send(self._thread, self._on_reply, endpoint, frame)

    def _on_reply(self, endpoint: str, frame: bytes) -> None:
        self._clerk.on_reply(endpoint, client_codec.decode_reply(frame), self._world.now_s())

    def _resume(self, task: Task, result: object) -> None:
        try:
            request = task.send(result)
        except StopIteration:
            self.tasks -= 1
            return
        self._clerk.submit((task, request), request, now=0, timeout_s=NEVER)

    def _turn(self) -> None:
        world = self._world
        self._thread.handle_messages()
        completed = self._clerk.take_completed()
        while True:
            for (task, request), outcome in completed:
                if isinstance(outcome, Ok):
                    self._resume(task, request.returns(*outcome))
                elif outcome.code is ErrorCode.REGION_BUSY:  # a split has met a move
                    self._resume(task, None)
                else:
                    raise AssertionError(f"{request} ended with {outcome}")
            messages, completed = self._clerk.turn(world.now_s())
            for endpoint, message in messages:
                world.nodes[endpoint].send_request(self._number, client_codec.encode(message))
            if not completed:
                break
        due_s = self._clerk.due(world.now_s())
        if due_s != NEVER:
            self._thread.sleep_until(int(due_s * 1e6) + 1)


def total_calls(cores: Iterable[Core]) -> Counter[str]:
    """Add up how often these cores have called each function."""
    calls = Counter[str]()
    for each in cores:
        calls.update(each.calls)
    return calls
