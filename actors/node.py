"""One node: opens its data, starts its actors, and ends as soon as one of them does (O5)."""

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
from .bootstrap import ASK_S, BootstrapActor, MemberSearch, digest_of, listed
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
"""Exit codes: stopped when asked to; an actor or the disk failed; could not start."""

OLDER_DATA = -1
"""Not a real exit code: the node starts over without its data."""

DAMAGES = (CorruptRecord, ReadFailed)
REFUSALS = (PortUnavailable, UnsupportedFeatureLevel, StateMismatch, StorageUnusable, *DAMAGES)
"""Errors of an actor that only a person can correct."""

KVSERVER_TICK_S = 0.05
"""Its timers need no more precision, and each tick wakes a thread."""

FOUNDED = "founded"
"""The event that ends the actors of the founding; actors otherwise end by a failure or a signal."""

JOINS = "it has no data: it joins as a new member, and takes all data over from the leader"

SET_ASIDE = "its data was older than what it has acknowledged, and is now {}: it joins as new"

SWITCH_INTERVAL_S = 0.0005
"""How long a busy thread may delay others: with Python's 5 ms, a 93 us round trip takes 5 ms."""


def run(config: Config, name: str, data: Path, cut_off: Event | None = None) -> int:
    """Run one node in the foreground until it is told to stop; returns its exit code.

    While cut_off is set, nothing passes between it and the other nodes.
    """
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    raise_descriptor_limit()
    log = EventLog(name, config.logging.level, config.logging.format)
    address = config.node(name)
    try:
        key = read_key(data)
        identity = Identity(key.cluster, address.node_id)
        while True:
            opened = open_node(data / name, identity, create_member_key)
            code = Node(config, address, key, opened, log, cut_off or Event()).run()
            if code != OLDER_DATA:
                return code
            aside = data / f"{name}{OLDER}"
            set_aside(data / name, aside, identity, opened.member.state, create_member_key)
            log.event(
                "joins_as_new", "warning", cluster=key.cluster, reason=SET_ASIDE.format(aside)
            )
    except OutOfSpace as error:
        log.event("disk_full", "error", reason=error)
        return FAILED  # the supervisor starts it again: there may be space by then
    except (StorageUnusable, ConfigError, *DAMAGES) as error:
        log.event("refused", "error", reason=_why_refused(error, data / name))
        return REFUSED


def _why_refused(error: BaseException, directory: Path) -> str:
    """For people: what is wrong, where, and what helps."""
    if isinstance(error, DAMAGES):
        return f"{directory / 'state'} is damaged: {error}: {REBUILD_HINT}"
    return str(error)


Plan = tuple[str, Callable[[], Actor], float]
"""The name of an actor, the function that makes it, and the seconds between its ticks."""


class Node:
    """The actors of one node."""

    def __init__(
        self,
        config: Config,
        address: NodeAddress,
        key: ClusterKey,
        opened: NodeDirectory,
        log: EventLog,
        cut_off: Event,
    ) -> None:
        """Load log and state; StorageUnusable if they cannot be used."""
        self._config = config
        self._address = address
        self._key = key
        self._member_keys = read_member_keys(opened.path, opened.member.state.incarnation, key)
        self._opened = opened
        self._log = log
        self._cut_off = cut_off
        self._events: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._is_stopping = False
        self._state = StateStore(opened.state, config.storage.disk_reserve_bytes // 2)
        self._log_store = LogStore(opened.log, config.storage.disk_reserve_bytes)
        self._saved = PersistentState(*load_region(self._log_store, self._state, SYSTEM_REGION))

    def run(self) -> int:
        """Run the node until a signal or a failure stops it; returns the exit code.

        An empty node first finds out whether its cluster exists.
        """
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._on_signal)
        self._log_start()
        ended, code = FOUNDED, CLEAN
        if self._opened.member.state.stage is MemberStage.WAITING:
            ended, code = self._run_actors(self._founding_plans)
        if ended == FOUNDED and code == CLEAN:
            self._write_first_membership()
            if self._config.host.cpu_affinity:
                cpu_affinity.start(self._address.node_id)
            _, code = self._run_actors(self._plans)
        self._state.close()
        self._opened.close()
        if code == CLEAN:
            self._log.event("stopped")
        return code

    def _on_signal(self, *_: object) -> None:
        self._is_stopping = True
        self._events.put("signal")

    def _run_actors(self, plans: Callable[[], list[Plan]]) -> tuple[str, int]:
        """Run actors until one of them ends or a signal arrives; returns the event and exit code.

        They have their own context: their ports are free again only when it has ended.
        """
        self._context: Context = zmq.Context(IO_THREADS)
        self._events = queue.SimpleQueue()  # without the events of earlier actors
        if self._is_stopping:
            self._events.put("signal")
        threads = [ActorThread(*plan, self._events.put) for plan in plans()]
        for thread in threads:
            thread.start()
        ended = self._events.get()
        if ended != FOUNDED:
            self._log.event("stopping", because=ended)
        stop_s = self._config.supervisor.stop_timeout_ms / 1000
        stopped = [thread.stop(stop_s) for thread in reversed(threads)]
        code = self._exit_code(threads)
        if not all(stopped):
            os._exit(code or FAILED)  # a thread that hangs must not keep a dead node alive
        self._context.destroy(linger=0)
        return ended, code

    def _log_start(self) -> None:
        _, base, entries, applied = self._saved
        self._log.event(
            "starting",
            client=self._address.client,
            peer=self._address.peer,
            data=self._opened.path,
            pid=os.getpid(),
            applied=applied,
            last=base.last_included_index + len(entries),
        )

    def _exit_code(self, threads: list[ActorThread]) -> int:
        """Log the failures; a refusal needs one sentence and no traceback."""
        failures = {thread.name: thread.failure for thread in threads if thread.failure}
        if isinstance(failures.get("raft"), LogRegressionError):
            self._log.event("data_is_older", "warning", reason=failures["raft"])
            return OLDER_DATA
        refusals = [failure for failure in failures.values() if isinstance(failure, REFUSALS)]
        for name, failure in failures.items():
            if failure not in refusals:
                trace = "".join(traceback.format_exception(failure))
                self._log.event("actor_failed", "error", actor=name, trace=trace)
        if refusals:
            if isinstance(refusals[0], StateMismatch):
                self._opened.member.quarantine(str(refusals[0]))
            directory = self._opened.path
            self._log.event("refused", "error", reason=_why_refused(refusals[0], directory))
            return REFUSED
        return FAILED if failures else CLEAN

    def _write_first_membership(self) -> None:
        """The empty log of a founder begins with all founders as voters (D12)."""
        saved = self._saved
        if self._opened.member.state.stage is not MemberStage.INITIAL:
            return
        if saved.base != Snapshot(0, 0, Membership()) or saved.hard_state != HardState(0, 0, 0):
            return
        founders = tuple(node for node, _ in self._opened.member.state.initial_members)
        base = Snapshot(0, 0, Membership(founders))
        self._log_store.reset(SYSTEM_REGION, saved.hard_state, base)
        self._saved = saved._replace(base=base)

    def _founding_plans(self) -> list[Plan]:
        """The actors of a node that may not vote, or not yet (K1)."""
        return [("zap", self._zap, 0.1), ("founding", self._founding_actor, ASK_S)]

    def _plans(self) -> list[Plan]:
        """Return the actors in start order: each one starts after those it connects to."""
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
        """This node's id in Raft."""
        return server_of(self._address.node_id, self._opened.member.state)

    def _zap(self) -> ZapActor:
        return ZapActor(self._context, self._key, self._log)

    def _founding_actor(self) -> BootstrapActor:
        bootstrap = self._founding()
        peers = self._peers(bootstrap)
        return BootstrapActor(
            self._context,
            self._config,
            self._address,
            self._key,
            bootstrap,
            peers,
            self._save_life,
            self._log,
        )

    def _founding(self) -> Bootstrap:
        node, nodes = self._address.node_id, self._config.nodes
        others = {other.node_id for other in nodes} - {node}
        member_state = self._opened.member.state
        return Bootstrap(node, others, digest_of(self._config), member_state, random.SystemRandom())

    def _save_life(self, member_state: MemberState) -> None:
        """Make a decision durable; the node takes part from now on, or asks to."""
        self._opened.member.advance(member_state)
        if member_state.stage is MemberStage.INITIAL:
            names = {node.node_id: node.name for node in self._config.nodes}
            founders = listed(
                names.get(node, str(node)) for node, _ in member_state.initial_members
            )
            self._log.event("founded", cluster=self._key.cluster, by=founders)
        else:
            self._log.event("joins_as_new", "warning", cluster=self._key.cluster, reason=JOINS)
        self._events.put(FOUNDED)

    def _peers(self, bootstrap: Bootstrap) -> PeerTransport:
        address = self._address
        others = {node.node_id: node.peer for node in self._config.nodes if node is not address}
        bind = (address.host, address.peer_port)
        key, own, node = self._key, self._member_keys, address.node_id
        return PeerTransport(self._context, key, own, node, bind, others, bootstrap, self._cut_off)

    def _log_writer(self) -> LogWriterActor:
        # Commands that were accepted before the disk filled up may use the reserve, because their
        # region's votes queue behind them. The last eighth is kept for the votes themselves.
        reserve_bytes = self._config.storage.disk_reserve_bytes
        log = LogStore(self._opened.log, reserve_bytes // 8)
        reserve = Reserve(Path(self._opened.log.path()) / RESERVE, reserve_bytes)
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
        peers, search = self._peers(self._founding()), MemberSearch(config, self._key)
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
        about = NodeInfo(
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
        saved, data = self._saved, self._opened.path
        system = RegionSetup(
            SYSTEM_REGION, self._server, self._state, saved.base, saved.hard_state.commit_index
        )
        probe = HostProbe(partial(measure, data, int(time.time())), partial(sizes, data))
        flush_at = FlushLimits(
            config.storage.flush_bytes, config.storage.flush_keys, config.storage.flush_ms / 1000
        )
        return KVServerActor(
            self._context,
            Server(about, limits, flush_at, [system], time.monotonic(), probe),
            (address.host, address.client_port),
            port_keys(config, address, self._key),
            config.raft.transfer_timeout_ms / 1000,
            self._log,
        )
