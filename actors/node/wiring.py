"""Wires up one node: opens its data, repairs it if necessary, and runs its actors."""

import os
import random
import sys
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from threading import Event
from zlib import crc32

from ...config import CLIENT_REQUESTS_MAX, OLDER, Config, ConfigError
from ...config.raft import TRANSFER_TIMEOUT_MS, raft_config
from ...host.audit import AuditLog
from ...host.internal_errors import InternalErrorLog
from ...host.logging import EventLog
from ...host.markers import FIRST_START, OUTDATED
from ...host.markers.failed_entry import FailedEntry, FailedEntryFile
from ...host.markers.last_address import Addressing, record_address
from ...host.markers.outdated import describe_outdated
from ...kv.placement.peers import StoreSetup
from ...kv.placement.settings import PlacementSettings
from ...kv.region.downtime import downtime_command
from ...kv.region.replica import RegionSetup, load_machine
from ...kv.region.shared import SLICE_STEPS, Limits
from ...kv.server.admin import Move, NodeInfo
from ...kv.server.flush import FlushLimits
from ...kv.server.metrics import ProcessProbe
from ...kv.server.server import Server
from ...kv.state.initial import initial_entries
from ...kv.state.machine import StateMachine
from ...messages.client import CounterList
from ...messages.hello import MemberStage, MemberState, server_of
from ...messages.payload import Quotas
from ...messages.peer import SYSTEM_REGION, HardState, Membership, Snapshot
from ...net.keys import ClusterKey
from ...net.local import served_socket
from ...platforms.memory import tune_garbage_collector
from ...platforms.systemd import Notifier
from ...raft.core import set_first_command, start
from ...raft.replication import LogRegressionError
from ...raft.state.record import PersistentState, Raft
from ...raftstore.store import Store
from ...storage.address_space import map_sizes
from ...storage.boot import load_region
from ...storage.damage import crash_reports
from ...storage.defragmentation import LogDefragmenter, Setup, StateDefragmenter
from ...storage.directory import NodeDirectory, lock_node, open_environments, set_aside
from ...storage.disk_watchdog import LOG_HUNG_S, STATE_HUNG_S, DiskWatchdog
from ...storage.errors import STATE, Damaged, OutOfSpace, StorageUnusable
from ...storage.identity import Identity, MemberFile, check_not_renamed
from ...storage.lmdb_env import RESERVE, free_bytes
from ...storage.log import EMPTY_LOG, LogStore
from ...storage.log_writer import LogWriter
from ...storage.peers import PeerDirectory, StoredPeer, check_state
from ...storage.reserve import Reserve
from ...storage.snapshot import SnapshotReader, SnapshotWriter
from ...storage.state import StateStore
from ...storage.state_writer import StateWriter
from ..connections.member_key import create_member_key, read_member_keys
from ..connections.peers import PeerTransport
from ..kvserver.actor import KVServerActor
from ..kvserver.disk_reads import DiskReadMeter
from ..log_writer import LogWriterActor
from ..raft import RaftActor
from ..state_writer import StateWriterActor
from .bootstrap import BootstrapActor, MemberSearch, join_names
from .limits import check_process_limits
from .ports import new_bootstrap, open_peer_port
from .process import (
    CLEAN,
    CORRUPTION_ERRORS,
    FAILED,
    FATAL_ERRORS,
    FINISHED,
    NodeProcess,
    Plan,
    refusal_code,
)
from .repair import repair
from .reported_settings import reported_settings
from .resources import measure, sizes

JOINING_EMPTY = "the node has no data, so it joins as a new member and syncs from the leader"

JOINING_STALE = "the node's data was older than what it had acknowledged, and was moved to {}"

UNKNOWN_LAYOUT = (
    "the file does not have the format of LMDB 0.9, so the node works without checking its page"
    " headers, reading its pages in the background, or saving a sync on log writes"
)

SWITCH_INTERVAL_S = 0.0005
"""How long a busy thread may hold the GIL while another thread waits for it.

With Python's default interval, a busy thread slows a request's round trip from 93 us to 5 ms.
"""


def run(  # noqa: PLR0913 - all but the first three are optional
    config: Config,
    name: str,
    data: Path,
    partitioned: Event | None = None,
    notifier: Notifier | None = None,
    gateway_counters: Callable[[], CounterList] | None = None,
    *,
    counts_downtime: bool = False,
    addressing: Addressing | None = None,
    is_unattended: bool = False,
) -> int:
    """Run one node in the foreground until it gets a signal or fails, and return its exit code.

    Args:
        config: The cluster's configuration.
        name: The name of the node to run.
        data: The data directory, which contains cluster.key and a subdirectory for each node.
        partitioned: While this is set, all traffic to and from other nodes is dropped.
        notifier: Reports the node's state to systemd.
        gateway_counters: Returns the health of the node's etcd gateway, if it has one.
        counts_downtime: Whether the time for which the node was stopped counts for leases and
            TTLs. The node must be its cluster's only member.
        addressing: What to record as the last address, once the node runs as a member.
        is_unattended: Whether a service manager runs the node; see `refusal_code`.
    """
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    tune_garbage_collector()
    notifier = notifier or Notifier()
    log = EventLog(name, config.logging.level, config.logging.format, notifier.on_event)
    try:
        check_process_limits()
        process = NodeProcess(
            config, name, data, log, partitioned or Event(), notifier, gateway_counters, addressing
        )
        identity = Identity(process.key.cluster, process.address.node_id)
        check_not_renamed(process.path, identity)
        code = FINISHED
        while code == FINISHED:
            member = lock_node(process.path, identity, create_member_key)
            check = partial(check_state, identity)
            with closing(member), crash_reports(process.path, log.event, check):
                code = _serve_or_repair(process, member, counts_downtime=counts_downtime)
    except OutOfSpace as error:
        reason = f"{error}; free some disk space, or lower storage.disk_reserve_bytes"
        log.event("disk_full", "error", reason=reason)
        return FAILED  # the supervisor restarts the node, and there may be space by then
    except (*FATAL_ERRORS, ConfigError, OSError) as error:
        log.event("refused", "error", reason=error)
        return refusal_code(error, is_unattended=is_unattended)
    if code == CLEAN:
        log.event("stopped")
    return code


def _serve_or_repair(process: NodeProcess, member: MemberFile, *, counts_downtime: bool) -> int:
    """Run the node, and repair its data if it is damaged or has lost acknowledged log entries.

    Returns the exit code, or `FINISHED` if the node has replaced its data and can start again.
    """
    if OUTDATED.exists(process.path):
        raise StorageUnusable(describe_outdated(process.path))
    try:
        directory = open_environments(member)
        try:
            return Node(process, directory, counts_downtime=counts_downtime).run()
        finally:
            directory.close_environments()
    except LogRegressionError as error:
        process.log.event("stale_data", "warning", reason=error)
        destination = process.path.with_name(process.path.name + OLDER)
        set_aside(process.path, destination, member.identity, member.state, create_member_key)
        reason = JOINING_STALE.format(destination)
        process.log.event("joining", "warning", cluster=process.key.cluster, reason=reason)
        return FINISHED
    except Damaged as error:
        damage = Damaged(error.part, error.detail)  # a traceback would keep the memtables alive
    except CORRUPTION_ERRORS as error:
        damage = Damaged(STATE, error)
    return repair(process, member, damage)


class Node:
    """A node with usable data: its threads for Raft, the state machine and disk writes."""

    def __init__(
        self, process: NodeProcess, directory: NodeDirectory, *, counts_downtime: bool
    ) -> None:
        """Load the node's Raft log and key-value data from disk, or raise `StorageUnusable`."""
        self._process = process
        self._config = config = process.config
        self._address = process.address
        self._cluster_id = process.key.cluster
        self._log = process.log
        self._member_keys = read_member_keys(
            directory.path, directory.member.state.incarnation, process.key
        )
        self._directory = directory
        self._failed_entry = FailedEntryFile(directory.path)
        self._is_new_cluster = False
        self._entry_writer: LogWriter | None = None  # created by the LogWriter's thread
        self._transport: PeerTransport | None = None  # opened by the Raft thread
        self._kv_server: Server | None = None  # created by the KVServer's thread
        self._disk_reads = DiskReadMeter()
        self._log_watchdog = DiskWatchdog(LOG_HUNG_S)
        self._state_watchdog = DiskWatchdog(STATE_HUNG_S)
        self._state = StateStore(directory.state, config.storage.disk_reserve_bytes // 2)
        self._log_store = LogStore(directory.log, config.storage.disk_reserve_bytes)
        logs = self._log_store.load_all()
        self._reserve = Reserve(
            Path(directory.log.path()) / RESERVE, config.storage.disk_reserve_bytes
        )
        # Without room for a command, the term must start with a no-op, or it could serve no reads.
        self._counts_downtime = counts_downtime and self._reserve.has_space_for_deletions(
            self._log_store.unused_bytes()
        )
        system_log = logs.get(SYSTEM_REGION, EMPTY_LOG)
        self._saved = PersistentState(
            *load_region(self._log_store, self._state, SYSTEM_REGION, system_log)
        )
        self._peer_states = states = PeerDirectory(
            directory.path, directory.member.identity, config.storage.disk_reserve_bytes // 2
        )
        stored = states.load(self._log_store, logs, self._log.event)
        self._peers = [self._check_metadata(peer) for peer in stored]
        loaded = {region: states.get(peer) for region, peer, saved in self._peers if saved}
        self._writer = StateWriter(
            {SYSTEM_REGION: self._state, **loaded},
            SnapshotReader,
            SnapshotWriter,
            time.monotonic,
            self._log.event,
            config.storage.verify_interval_ms / 1000,
            states,
        )
        setup = self._defragmentation()
        self._defragmenter = StateDefragmenter(self._writer, setup)

    def run(self) -> int:
        """Run until a signal or a failure, and return the exit code.

        A node without data first agrees with the others whether to form a cluster or join one.
        Raises `Damaged` or `LogRegressionError` if the node's data turns out to be corrupt or
        outdated.
        """
        self._log_start()
        with closing(self):
            if self._directory.member.state.stage is MemberStage.WAITING:
                plan: Plan = ("bootstrap", self._bootstrap_actor)
                if (code := self._process.run_actors([plan])) != FINISHED:
                    return code
            FIRST_START.remove(self._directory.path.parent)
            self._write_initial_membership()
            self._write_initial_entries()
            return self._process.run_actors(self._plans())

    def close(self) -> None:
        """Close the node's files. Defragmentation may have replaced those that it started with."""
        self._peer_states.close()
        self._state.close()
        self._state.disk.environment.close()
        self._log_store.disk.environment.close()

    def _check_metadata(self, stored: StoredPeer) -> StoredPeer:
        """Return `stored`, marked as damaged if this region replica's metadata cannot be loaded.

        Checking at startup means that only this replica is repaired. A later error would be
        mistaken for damage to the state of the system region.
        """
        region, peer, saved = stored
        try:
            if saved:
                load_machine(StateMachine, self._peer_states.get(peer), saved.base)
        except CORRUPTION_ERRORS as error:
            self._log.event("peer_damaged", "error", region=region, reason=error)
            self._peer_states.set_aside(region, peer)
            return stored._replace(saved=None)
        return stored

    def _log_start(self) -> None:
        _, base, entries, applied = self._saved
        self._log.event(
            "starting",
            client=self._address.client,
            peer=self._address.peer,
            listen=self._config.host.listen_address,
            data=self._directory.path,
            pid=os.getpid(),
            applied=applied,
            last=base.last_included_index + len(entries),
        )
        for path in self._files_of_unknown_layout():
            self._log.event("unknown_file_layout", "warning", path=path, reason=UNKNOWN_LAYOUT)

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
        self._is_new_cluster = True

    def _write_initial_entries(self) -> None:
        """Write the entries that close a new cluster or enable its authentication, if any.

        Every initial member writes the same committed entries before it first runs Raft, so no
        client request can precede them.
        """
        state, saved = self._directory.member.state, self._saved
        is_new = state.stage is MemberStage.INITIAL and saved.hard_state.current_term == 0
        if is_new and (entries := initial_entries(state)):
            hard_state = HardState(1, 0, len(entries))
            self._log_store.write(SYSTEM_REGION, hard_state, None, 1, entries)
            self._saved = PersistentState(*load_region(self._log_store, self._state, SYSTEM_REGION))

    def _plans(self) -> list[Plan]:
        """Return each actor thread's name and factory, in startup order."""
        return [
            ("logwriter", self._log_writer),
            ("statewriter", self._state_writer),
            ("raft", self._raft),
            ("kvserver", self._kvserver),
        ]

    @property
    def _server(self) -> int:
        """The ID by which Raft knows this node. Unlike the node ID, it changes after a wipe."""
        return server_of(self._address.node_id, self._directory.member.state)

    def _bootstrap_actor(self) -> BootstrapActor:
        bootstrap = new_bootstrap(self._process, self._directory.member.state)
        peers = open_peer_port(self._process, self._member_keys, bootstrap)
        return BootstrapActor(self._process, bootstrap, peers, self._save_decision)

    def _save_decision(self, member_state: MemberState) -> None:
        self._directory.member.advance(member_state)
        if member_state.stage is MemberStage.INITIAL:
            names = {node.node_id: node.name for node in self._config.nodes}
            members = join_names(
                names.get(node, str(node)) for node, _ in member_state.initial_members
            )
            self._log.event("bootstrapped", cluster=self._cluster_id, members=members)
        else:
            self._log.event("joining", "warning", cluster=self._cluster_id, reason=JOINING_EMPTY)
        self._process.finish()

    def _log_writer(self) -> LogWriterActor:
        # Writes that were accepted before the disk filled up may use the reserved disk space,
        # because their region's votes queue behind them. The last eighth is kept for the votes
        # themselves.
        reserve_bytes = self._config.storage.disk_reserve_bytes
        log = LogStore(self._directory.log, reserve_bytes // 8)
        self._log_store = log
        writer = LogWriter(log, self._reserve, time.monotonic, self._log.event)
        self._entry_writer = writer
        defragmenter = LogDefragmenter(log, self._defragmentation())
        return LogWriterActor(
            self._process.context,
            writer,
            defragmenter,
            self._log_watchdog,
            lambda: self._defragmenter.awaited_bytes,
        )

    def _state_writer(self) -> StateWriterActor:
        return StateWriterActor(
            self._process.context, self._writer, self._defragmenter, self._state_watchdog
        )

    def _defragmentation(self) -> Setup:
        storage = self._config.storage
        delay_s = storage.defragment_delay_ms / 1000
        return Setup(
            delay_s,
            storage.disk_reserve_bytes,
            time.monotonic,
            self._log.event,
            self._address.node_id,
        )

    def _raft(self) -> RaftActor:
        config = self._config
        peers = [(SYSTEM_REGION, self._server, self._saved), *self._peers]
        rafts = [
            self._start_raft(region, peer, PersistentState(*saved))
            for region, peer, saved in peers
            if saved
        ]
        self._release_entries()
        bootstrap = new_bootstrap(self._process, self._directory.member.state)
        transport = self._transport = open_peer_port(self._process, self._member_keys, bootstrap)
        # The port is open, so this is not a mistyped address.
        if self._process.addressing and self._address.client_port:
            record_address(self._directory.path, self._process.addressing)
        search = MemberSearch(self._process)
        store = Store(
            rafts, config.raft.tick_ms, time.monotonic_ns, InternalErrorLog(self._log).report
        )
        if store.system.raft.membership.servers() == {self._server}:
            store.system.campaign_early()  # there is no leader to wait for
        return RaftActor(
            self._process.context,
            store,
            transport,
            search,
            config.raft.tick_ms,
            self._log,
            lambda: self._process.key,
        )

    def _start_raft(self, region: int, peer: int, saved: PersistentState) -> Raft:
        raft = start(region, peer, raft_config(self._config), random.SystemRandom(), saved)
        if self._counts_downtime:
            set_first_command(raft, downtime_command(saved.entries, int(time.time() * 1000)))
        return raft

    def _release_entries(self) -> None:
        """Drop the references to the loaded log entries, so that compaction can free them."""
        self._saved = self._saved._replace(entries=())
        self._peers = [
            StoredPeer(region, peer, saved._replace(entries=()) if saved else None)
            for region, peer, saved in self._peers
        ]

    def _counters(self, started_at: int) -> CounterList:
        """Collect counters on the KVServer's thread, without changing what other threads own."""
        return (
            *measure(self._process.path, started_at),
            *self._writer.verification.counters(),
            *self._writer.flushes.counters("flushes"),
            *(self._transport.counters() if self._transport else ()),
            *self._disk_reads.counters(),
            ("disk_hung", int(self._is_disk_hung())),
            ("disk_exhausted", int(self._is_disk_exhausted())),
            ("disk_unreturned_bytes", self._defragmenter.unreturned_bytes),
            ("snapshots_without_room", self._writer.snapshots_without_room),
            ("address_space_full", int(self._is_address_space_full())),
            ("unknown_file_layout", int(bool(self._files_of_unknown_layout()))),
            ("repairs", self._process.repairs),
            *self._process.gateway_counters(),
            *reported_settings(self._config, self._address),
        )

    def _is_disk_hung(self) -> bool:
        return self._log_watchdog.is_hung() or self._state_watchdog.is_hung()

    def _is_disk_exhausted(self) -> bool:
        """Return whether the disk has no room for the leader's entries or snapshot."""
        if self._entry_writer is None or self._kv_server is None:  # the threads start together
            return False
        if self._entry_writer.is_out_of_space:
            return True
        unstored = self._writer.unstored_snapshots.items()
        return any(self._kv_server.needs_snapshot(region, each) for region, each in unstored)

    def _states(self) -> list[StateStore]:
        return [self._state, *self._peer_states.states()]

    def _is_address_space_full(self) -> bool:
        return self._peer_states.is_full or any(state.is_map_full for state in self._states())

    def _files_of_unknown_layout(self) -> list[Path]:
        disks = [self._log_store.disk, *(state.disk for state in self._states())]
        return [disk.path for disk in disks if not disk.has_known_layout]

    def _free_bytes(self, data: Path) -> int:
        return max(0, free_bytes(data) - self._config.storage.disk_reserve_bytes)

    def _client_port_key(self) -> ClusterKey:
        """Follow the peer port, so that the key in the node's status is in effect on both ports."""
        return self._transport.key if self._transport else self._process.key

    def _on_apply_failed(self, region: int, index: int, error: Exception) -> None:
        if isinstance(error, (*CORRUPTION_ERRORS, *FATAL_ERRORS, MemoryError)):
            return  # the entry is not to blame
        entry = FailedEntry.of(region, index, error)
        self._log.event("apply_failed", "error", region=region, index=index, reason=entry)
        self._failed_entry.save(entry)

    def _kvserver(self) -> KVServerActor:
        config, address = self._config, self._address
        endpoints = {node.node_id: node.client for node in config.nodes}
        info = NodeInfo(
            config.cluster,
            address.node_id,
            address.name,
            os.getpid(),
            endpoints,
            self._cluster_id,
            self._server,
            names={node.node_id: node.name for node in config.nodes},
            zone=config.host.zone or address.zone,
            moves={
                node.node_id: Move(config.moved_from[node.name], node.client, node.peer)
                for node in config.nodes
                if node.name in config.moved_from
            },
            lineage=crc32(
                f"{self._cluster_id} {self._directory.member.state.initial_members}".encode()
            ),
        )
        saved, data = self._saved, self._directory.path
        system = RegionSetup(
            SYSTEM_REGION,
            self._server,
            self._state,
            saved.base,
            saved.hard_state.commit_index,
            is_new_cluster=self._is_new_cluster,
            counts_downtime=self._counts_downtime,
        )
        states = self._peer_states
        regions = [
            RegionSetup(
                region,
                peer,
                states.get(peer),
                its.base,
                its.hard_state.commit_index,
                counts_downtime=self._counts_downtime,
            )
            for region, peer, its in self._peers
            if its
        ]
        store = StoreSetup(
            states.get,
            partial(self._free_bytes, data),
            self._log.event,
            _placement_settings(config),
            {peer: region for region, peer, its in self._peers if not its},
            (*CORRUPTION_ERRORS, Damaged),
            page_cache=self._disk_reads.cache,
            report_bug=InternalErrorLog(self._log).report,
            on_apply_failed=self._on_apply_failed,
            peers_max=map_sizes().regions_max,
        )
        probe = ProcessProbe(partial(self._counters, int(time.time())), partial(sizes, data))
        server = Server(
            info,
            _limits(config),
            _flush_limits(config),
            [system, *regions],
            time.monotonic(),
            probe,
            store,
            time.time,
        )
        self._kv_server = server
        audit_log = AuditLog(
            self._process.path.parent,
            address.name,
            config.logging.file_bytes_max,
            self._log,
            server.audit,
        )
        return KVServerActor(
            self._process.context,
            server,
            config.listen_address(address, "client"),
            self._client_port_key,
            TRANSFER_TIMEOUT_MS / 1000,
            self._log,
            audit_log,
            is_encrypted=self._process.encryption.covers(address.client),
            local=served_socket(config, address),
            disk_reads=self._disk_reads,
            failed_entry=self._failed_entry,
            is_disk_hung=self._is_disk_hung,
        )


def _limits(config: Config) -> Limits:
    return Limits(
        key_bytes_max=config.limits.key_bytes_max,
        value_bytes_max=config.limits.value_bytes_max,
        pending_bytes_max=config.limits.pending_bytes_max,
        client_requests_max=CLIENT_REQUESTS_MAX,
        reads_max=config.limits.reads_max,
        history_ms=config.storage.history_ms,
        history_bytes=config.storage.history_bytes,
        quota_bytes=config.storage.quota_bytes,
        slice_steps=SLICE_STEPS,
        quotas=Quotas(
            bytes_per_space=config.quotas.bytes_per_space,
            leases_per_user=config.quotas.leases_per_user,
            sessions_per_user=config.quotas.sessions_per_user,
        ),
        watches_per_user=config.quotas.watches_per_user,
        reserve_bytes=config.storage.disk_reserve_bytes,
    )


def _flush_limits(config: Config) -> FlushLimits:
    return FlushLimits(
        bytes_max=config.storage.flush_bytes,
        keys_max=config.storage.flush_keys,
        age_s_max=config.storage.flush_ms / 1000,
    )


def _placement_settings(config: Config) -> PlacementSettings:
    return PlacementSettings(
        region_bytes_max=config.regions.region_bytes_max,
        region_load_max=config.regions.region_load_max,
        store_timeout_ms=config.regions.store_timeout_ms,
        balance=config.regions.balance,
        merge_idle_ms=config.regions.merge_idle_ms,
    )
