"""Wires up one node: opens its data, starts its actors, and stops when any of them ends."""

import os
import queue
import random
import signal
import sys
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from threading import Event

import zmq

from ..config import OLDER, Config, ConfigError, NodeAddress, raft_config
from ..kv.region.hash_check import StateMismatch
from ..kv.region.host import Limits
from ..kv.region.region import RegionSetup
from ..kv.server.admin import NodeInfo
from ..kv.server.flush import FlushLimits
from ..kv.server.metrics import HostProbe
from ..kv.server.server import Server
from ..messages.access import digest_of as digest_of_secret
from ..messages.access import operator_secret
from ..messages.hello import MemberStage, MemberState, server_of
from ..messages.history import CorruptRecord
from ..messages.payload import UnsupportedFeatureLevel
from ..messages.peer import SYSTEM_REGION, HardState, Membership, Snapshot
from ..raft.core import start
from ..raft.replication import LogRegressionError
from ..raft.state.record import PersistentState
from ..raftstore.bootstrap import Bootstrap
from ..raftstore.store import Store
from ..storage.boot import load_region
from ..storage.directory import NodeDirectory, open_node, set_aside
from ..storage.errors import REBUILD_HINT, OutOfSpace, StorageUnusable
from ..storage.identity import Identity
from ..storage.lmdb_env import RESERVE, ReadFailed
from ..storage.log import LogStore
from ..storage.log_writer import LogWriter
from ..storage.reserve import Reserve
from ..storage.snapshot import SnapshotReader, SnapshotWriter
from ..storage.state import StateStore
from ..storage.state_writer import StateWriter
from .bootstrap import BOOTSTRAP_TICK_S, BootstrapActor, MemberSearch, config_digest, join_names
from .host import affinity as cpu_affinity
from .host.logging import EventLog
from .host.resources import measure, raise_descriptor_limit, sizes
from .kvserver import KVServerActor
from .log_writer import LogWriterActor
from .loop import Actor, ActorThread
from .net.curve import port_keys
from .net.keys import ClusterKey, read_key
from .net.member_key import create_member_key, read_member_keys
from .net.peers import PeerTransport
from .net.sockets import IO_THREADS, Context, PortUnavailable
from .net.zap import ZapActor
from .raft import RaftActor
from .state_writer import StateWriterActor

CLEAN, FAILED, REFUSED = 0, 1, 2
"""Exit codes: stopped on request; an actor or the disk failed; an operator must intervene."""

STALE_DATA = -1
"""An internal exit code that makes `run` move the node's stale data aside and start it empty."""

CORRUPTION_ERRORS = (CorruptRecord, ReadFailed)
FATAL_ERRORS = (
    PortUnavailable,
    UnsupportedFeatureLevel,
    StateMismatch,
    StorageUnusable,
    *CORRUPTION_ERRORS,
)
"""Errors that a restart cannot fix."""

KVSERVER_TICK_S = 0.05
"""The KVServer's tick interval. Finer ticks would wake its thread for no benefit."""

BOOTSTRAPPED = "bootstrapped"
"""The reason for stopping the actors once a new node has decided to form or join a cluster."""

JOINING_EMPTY = "the node has no data, so it joins as a new member and syncs from the leader"

JOINING_STALE = "the node's data was older than what it had acknowledged, and was moved to {}"

SWITCH_INTERVAL_S = 0.0005
"""How long a busy thread may hold the GIL. With Python's default, a 93 us round trip takes 5 ms."""


def run(config: Config, name: str, data: Path, partitioned: Event | None = None) -> int:
    """Run one node in the foreground until it gets a signal or fails, and return its exit code.

    Args:
        config: The cluster's configuration.
        name: The name of the node to run.
        data: The data directory, which contains cluster.key and a subdirectory for each node.
        partitioned: While this is set, all traffic to and from other nodes is dropped.
    """
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    raise_descriptor_limit()
    log = EventLog(name, config.logging.level, config.logging.format)
    address = config.node(name)
    try:
        key = read_key(data)
        identity = Identity(key.cluster, address.node_id)
        while True:
            directory = open_node(data / name, identity, create_member_key)
            code = Node(config, address, key, directory, log, partitioned or Event()).run()
            if code != STALE_DATA:
                return code
            destination = data / f"{name}{OLDER}"
            set_aside(data / name, destination, identity, directory.member.state, create_member_key)
            log.event(
                "joining", "warning", cluster=key.cluster, reason=JOINING_STALE.format(destination)
            )
    except OutOfSpace as error:
        log.event("disk_full", "error", reason=error)
        return FAILED  # the supervisor restarts the node, and there may be space by then
    except (StorageUnusable, ConfigError, *CORRUPTION_ERRORS) as error:
        log.event("refused", "error", reason=_describe_error(error, data / name))
        return REFUSED


def _describe_error(error: BaseException, directory: Path) -> str:
    if isinstance(error, CORRUPTION_ERRORS):
        return f"{directory / 'state'} is damaged: {error}: {REBUILD_HINT}"
    return str(error)


Plan = tuple[str, Callable[[], Actor], float]
"""Describes an actor thread: its name, the actor's factory, and the tick interval in seconds."""


class Node:
    """One server process: its threads for Raft, the state machine and disk writes."""

    def __init__(
        self,
        config: Config,
        address: NodeAddress,
        key: ClusterKey,
        directory: NodeDirectory,
        log: EventLog,
        partitioned: Event,
    ) -> None:
        """Load the node's Raft log and key-value data from disk, or raise `StorageUnusable`."""
        self._config = config
        self._address = address
        self._key = key
        self._member_keys = read_member_keys(
            directory.path, directory.member.state.incarnation, key
        )
        self._directory = directory
        self._log = log
        self._partitioned = partitioned
        self._events: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._is_stopping = False
        self._state = StateStore(directory.state, config.storage.disk_reserve_bytes // 2)
        self._log_store = LogStore(directory.log, config.storage.disk_reserve_bytes)
        self._saved = PersistentState(*load_region(self._log_store, self._state, SYSTEM_REGION))

    def run(self) -> int:
        """Run until a signal or a failure, and return the exit code.

        A node without data first agrees with the others whether to form a cluster or join one.
        """
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._on_signal)
        self._log_start()
        ended, code = BOOTSTRAPPED, CLEAN
        if self._directory.member.state.stage is MemberStage.WAITING:
            ended, code = self._run_actors(self._bootstrap_plans)
        if ended == BOOTSTRAPPED and code == CLEAN:
            self._write_initial_membership()
            if self._config.host.cpu_affinity:
                cpu_affinity.start(self._address.node_id)
            _, code = self._run_actors(self._plans)
        self._state.close()
        self._directory.close()
        if code == CLEAN:
            self._log.event("stopped")
        return code

    def _on_signal(self, *_: object) -> None:
        self._is_stopping = True
        self._events.put("signal")

    def _run_actors(self, plans: Callable[[], list[Plan]]) -> tuple[str, int]:
        """Run one thread per actor until an actor ends or a signal arrives.

        Each call creates its own ZeroMQ context, because ports are released only when the context
        is destroyed.

        Returns:
            The reason for stopping (such as "signal" or a thread's name), and the exit code.
        """
        self._context: Context = zmq.Context(IO_THREADS)
        self._events = queue.SimpleQueue()  # discards the events of earlier actors
        if self._is_stopping:
            self._events.put("signal")
        threads = [ActorThread(*plan, self._events.put) for plan in plans()]
        for thread in threads:
            thread.start()
        ended = self._events.get()
        if ended != BOOTSTRAPPED:
            self._log.event("stopping", reason=ended)
        stop_s = self._config.supervisor.stop_timeout_ms / 1000
        stopped = [thread.stop(stop_s) for thread in reversed(threads)]
        code = self._exit_code(threads)
        if not all(stopped):
            os._exit(code or FAILED)  # a stuck thread must not keep a dead node alive
        self._context.destroy(linger=0)
        return ended, code

    def _log_start(self) -> None:
        _, base, entries, applied = self._saved
        self._log.event(
            "starting",
            client=self._address.client,
            peer=self._address.peer,
            data=self._directory.path,
            pid=os.getpid(),
            applied=applied,
            last=base.last_included_index + len(entries),
        )

    def _exit_code(self, threads: list[ActorThread]) -> int:
        """Log why any of the threads failed, and return the process's exit code."""
        failures = {thread.name: thread.failure for thread in threads if thread.failure}
        if isinstance(failures.get("raft"), LogRegressionError):
            self._log.event("stale_data", "warning", reason=failures["raft"])
            return STALE_DATA
        fatal = [failure for failure in failures.values() if isinstance(failure, FATAL_ERRORS)]
        for name, failure in failures.items():
            if failure not in fatal:
                trace = "".join(traceback.format_exception(failure))
                self._log.event("actor_failed", "error", actor=name, trace=trace)
        if fatal:
            if isinstance(fatal[0], StateMismatch):
                self._directory.member.quarantine(str(fatal[0]))
            directory = self._directory.path
            self._log.event("refused", "error", reason=_describe_error(fatal[0], directory))
            return REFUSED
        return FAILED if failures else CLEAN

    def _write_initial_membership(self) -> None:
        """Write a new cluster's first Raft configuration, with all initial members as voters."""
        saved = self._saved
        if self._directory.member.state.stage is not MemberStage.INITIAL:
            return
        if saved.base != Snapshot(0, 0, Membership()) or saved.hard_state != HardState(0, 0, 0):
            return
        members = tuple(node for node, _ in self._directory.member.state.initial_members)
        base = Snapshot(0, 0, Membership(members))
        self._log_store.reset(SYSTEM_REGION, saved.hard_state, base)
        self._saved = saved._replace(base=base)

    def _bootstrap_plans(self) -> list[Plan]:
        return [("zap", self._zap, 0.1), ("bootstrap", self._bootstrap_actor, BOOTSTRAP_TICK_S)]

    def _plans(self) -> list[Plan]:
        """Return each actor thread's name, factory and tick interval, in startup order."""
        tick_s = self._config.raft.tick_ms / 1000
        return [
            ("zap", self._zap, 0.1),
            ("logwriter", self._log_writer, 0.1),
            ("statewriter", self._state_writer, 0.1),
            ("raft", self._raft, tick_s),
            ("kvserver", self._kvserver, max(KVSERVER_TICK_S, tick_s)),
        ]

    @property
    def _server(self) -> int:
        """This node's server ID in Raft."""
        return server_of(self._address.node_id, self._directory.member.state)

    def _zap(self) -> ZapActor:
        return ZapActor(self._context, self._log)

    def _bootstrap_actor(self) -> BootstrapActor:
        bootstrap = self._bootstrap()
        peers = self._transport(bootstrap)
        return BootstrapActor(
            self._context,
            self._config,
            self._address,
            self._key,
            bootstrap,
            peers,
            self._save_decision,
            self._log,
        )

    def _bootstrap(self) -> Bootstrap:
        node, nodes = self._address.node_id, self._config.nodes
        others = {other.node_id for other in nodes} - {node}
        member_state = self._directory.member.state
        return Bootstrap(
            node, others, config_digest(self._config), member_state, random.SystemRandom()
        )

    def _save_decision(self, member_state: MemberState) -> None:
        self._directory.member.advance(member_state)
        if member_state.stage is MemberStage.INITIAL:
            names = {node.node_id: node.name for node in self._config.nodes}
            members = join_names(
                names.get(node, str(node)) for node, _ in member_state.initial_members
            )
            self._log.event("bootstrapped", cluster=self._key.cluster, members=members)
        else:
            self._log.event("joining", "warning", cluster=self._key.cluster, reason=JOINING_EMPTY)
        self._events.put(BOOTSTRAPPED)

    def _transport(self, bootstrap: Bootstrap) -> PeerTransport:
        address = self._address
        others = {node.node_id: node.peer for node in self._config.nodes if node is not address}
        bind = (address.host, address.peer_port)
        key, own, node = self._key, self._member_keys, address.node_id
        return PeerTransport(
            self._context, key, own, node, bind, others, bootstrap, self._partitioned
        )

    def _log_writer(self) -> LogWriterActor:
        # Writes that were accepted before the disk filled up may use the reserved disk space,
        # because their region's votes queue behind them. The last eighth is kept for the votes
        # themselves.
        reserve_bytes = self._config.storage.disk_reserve_bytes
        log = LogStore(self._directory.log, reserve_bytes // 8)
        reserve = Reserve(Path(self._directory.log.path()) / RESERVE, reserve_bytes)
        writer = LogWriter(log, reserve, time.monotonic, self._log.event)
        return LogWriterActor(self._context, writer)

    def _state_writer(self) -> StateWriterActor:
        states = {SYSTEM_REGION: self._state}
        writer = StateWriter(
            states, SnapshotReader, SnapshotWriter, time.monotonic, self._log.event
        )
        return StateWriterActor(self._context, writer)

    def _raft(self) -> RaftActor:
        config = self._config
        raft = start(
            SYSTEM_REGION, self._server, raft_config(config), random.SystemRandom(), self._saved
        )
        peers, search = (
            self._transport(self._bootstrap()),
            MemberSearch(self._context, config, self._key),
        )
        return RaftActor(
            self._context,
            Store([raft], config.raft.tick_ms, time.monotonic_ns),
            peers,
            search,
            config.raft.tick_ms,
            self._log,
        )

    def _kvserver(self) -> KVServerActor:
        config, address = self._config, self._address
        endpoints = {node.node_id: node.client for node in config.nodes}
        info = NodeInfo(
            config.cluster,
            address.node_id,
            address.name,
            os.getpid(),
            endpoints,
            self._key.cluster,
            self._server,
            digest_of_secret(operator_secret(self._key.secret)),
        )
        limits = Limits(
            config.limits.key_bytes_max,
            config.limits.value_bytes_max,
            config.limits.pending_bytes_max,
            config.limits.client_inflight_max,
            config.limits.reads_max,
            config.storage.history_ms,
            config.storage.history_bytes,
            config.storage.quota_bytes,
        )
        saved, data = self._saved, self._directory.path
        system = RegionSetup(
            SYSTEM_REGION, self._server, self._state, saved.base, saved.hard_state.commit_index
        )
        probe = HostProbe(partial(measure, data, int(time.time())), partial(sizes, data))
        flush_at = FlushLimits(
            config.storage.flush_bytes, config.storage.flush_keys, config.storage.flush_ms / 1000
        )
        return KVServerActor(
            self._context,
            Server(info, limits, flush_at, [system], time.monotonic(), probe),
            (address.host, address.client_port),
            port_keys(config, address, self._key),
            config.raft.transfer_timeout_ms / 1000,
            self._log,
        )
