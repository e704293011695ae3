"""Checks liveness: once the faults end, the regions settle and serve all acknowledged data."""

from collections.abc import Callable, Iterator, Sequence

from ...kv.clerk import op
from ...kv.clerk.outcomes import Ok
from ...kv.region.region import Region
from ...messages.peer import SYSTEM_REGION
from ...messages.regions import Boundary, RegionRecord, RegionState
from ...raft.state.record import LEADER
from ..invariants.keys import SPACE, ShardCall
from ..invariants.shards import CatalogInvariants
from ..nodes.cluster import NodeCluster
from ..transcript import TICK
from .clerks import LOG, Workload
from .operator import RegionOperator
from .watchers import ShardWatcher

TICKS_MAX = 1_500
"""How long to wait for each recovery condition."""

PROGRESS_TICKS = 200
"""A lagging replica is catching up if it advances in this last part of a wait."""

LAG_ENTRIES_MIN = 3
"""A replica that lacks fewer entries is only waiting for the next message."""

QUIET_TIMEOUTS = 4
"""Balancing has ended once the catalog has not changed for this many election timeouts."""

SHORT_HISTORY_MS = 1_000
"""If sealed regions are kept for less than this, the simulation waits until they are dropped."""


class RegionHealing:
    """Checks that a simulated sharded cluster recovers once fault injection has stopped.

    If it does not recover in time, the simulation fails with a liveness violation.
    """

    def __init__(
        self, cluster: NodeCluster, invariants: CatalogInvariants, workload: Workload
    ) -> None:
        self._cluster = cluster
        self._timeline = cluster.timeline
        self._invariants = invariants
        self._workload = workload

    def run(self, watchers: Sequence[ShardWatcher]) -> None:
        """Check that the sharded space recovers once fault injection has stopped.

        All splits and moves must finish, reads and writes must succeed, the watchers must catch up,
        and the replicas' keys must match the reference model.
        """
        calls = self._invariants.calls
        self.wait("completion of all calls", lambda: not calls.pending)
        self.settle()
        self.wait("end of all transactions", self._is_drained)
        self.wait("deletion of the keys of ended leases", self._invariants.leases.is_swept)
        self._use_all_keys()
        for watcher in watchers:
            watcher.finish()
        self.wait("end of the last scan", lambda: not calls.pending)
        self.wait("final progress notification", lambda: all(each.is_done for each in watchers))
        self.settle()
        for node in self._cluster.servers.values():
            for region in node.server.regions.keys() - {SYSTEM_REGION}:
                if node.machine(region).shard and not node.server.regions[region].applier.has_work:
                    self._invariants.shards[region].check_keys(node.number, node.machine(region))

    def run_without_a_node(self, operator: RegionOperator) -> None:
        """Keep a random node down, and check that the sharded space stays available.

        In half of the runs, also check that the dead node can be removed from the cluster.
        """
        cluster, random, roster = self._cluster, self._timeline.random, self._cluster.roster
        number = cluster.pick().number
        is_placed = all(record.peers for record in self._invariants.records.values())
        if not (is_placed and roster.may_lose(number) and operator.may_lose(number)):
            return
        self._timeline.note(number, "stays down")
        self._timeline.stats["recoveries without a node"] += 1
        cluster.keep_down(number)
        if random.random() < 0.5:
            operator.remove(number)
        self.wait(f"completion of all calls without S{number}", self._is_usable)
        self._use_all_keys()
        self.wait(f"removal of S{number}", lambda: not roster.is_leaving(number))
        cluster.keep_down()

    def run_without_a_zone(self) -> None:
        """Check that the regions spread over the zones, and then survive the loss of one.

        The outage may last long enough for its replicas to be replaced. The regions must spread out
        again afterwards.
        """
        cluster = self._cluster
        self.wait("spreading over the zones", self._is_spread)
        zone = cluster.env.plan.nodes_in_zone_of(cluster.pick().number)
        self._timeline.note(0, "a zone stays down", zone)
        self._timeline.stats["recoveries without a zone"] += 1
        cluster.keep_down(*zone)
        self.wait(f"completion of all calls without {zone}", self._is_usable)
        self._use_all_keys()
        cluster.keep_down()
        self.wait("spreading after a zone's return", self._is_spread)

    def _is_spread(self) -> bool:
        zones = self._cluster.env.plan.zones
        records = self._invariants.records.values()
        return not any(self._problems()) and all(
            len({zones[peer.node] for peer in record.peers}) == len(record.peers)
            for record in records
            if record.state is RegionState.ACTIVE
        )

    def rest(self) -> None:
        """Run without client load, and check that region balancing ends and all TTLs expire."""
        invariants, config = self._invariants, self._timeline.swarm.config
        quiet_units = QUIET_TIMEOUTS * config.election_ticks_max * TICK
        catalog, changed_at = invariants.catalog, self._timeline.now

        def is_at_rest() -> bool:
            nonlocal catalog, changed_at
            if invariants.catalog != catalog:
                catalog, changed_at = invariants.catalog, self._timeline.now
            is_quiet = self._timeline.now - changed_at > quiet_units
            return is_quiet and all(map(self._is_led_as_preferred, invariants.records.values()))

        self.wait("end of balancing", is_at_rest)
        self.wait("expiry of all TTLs", lambda: not self._has_ttls())
        self._timeline.stats["clusters at rest"] += 1

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Run the simulation until `condition` holds, or fail with "liveness: no <what>".

        The deadline restarts if a replica is still catching up when it passes, however slowly. If
        that never finishes, the timeline's limit on events ends the run. It also restarts during
        an announced outage, which keeps regions from shrinking for longer than the deadline.
        """
        while True:
            if self._run_until(condition, TICKS_MAX - PROGRESS_TICKS):
                return
            lagging = self._lagging_replicas()
            has_outage = self._has_announced_outage()
            if self._run_until(condition, PROGRESS_TICKS):
                return
            has_progressed = any(region.machine.applied_index > index for region, index in lagging)
            if not (has_progressed or has_outage):
                break
        pending = sorted(self._invariants.calls.pending, key=lambda call: call.number)
        reasons = [*self._problems(), *(f"{call} is pending" for call in pending)]
        raise AssertionError(f"liveness: no {what} within {TICKS_MAX} ticks: {reasons[:3]}")

    def settle(self) -> None:
        """Wait until every region is fully replicated, and no change is in progress."""
        self.wait("settled regions", lambda: not any(self._problems()))

    def expect_success(self, calls: list[ShardCall]) -> None:
        """Wait for calls, which must all succeed."""
        self.wait("response to new calls", lambda: all(call.outcome for call in calls))
        for call in calls:
            is_ok = isinstance(call.outcome, Ok)
            assert is_ok, f"liveness: {call} ended as {call.outcome} without a fault"

    def _run_until(self, condition: Callable[[], object], ticks: int) -> bool:
        for _ in range(ticks):
            if condition():
                return True
            self._timeline.run(TICK)
        return False

    def _has_announced_outage(self) -> bool:
        replicas = (node.server.system.replica for node in self._cluster.servers.values())
        leaders = (replica for replica in replicas if replica.is_leader)
        return any(each.machine.catalog.reserved_servers(each.now_ms) for each in leaders)

    def _lagging_replicas(self) -> list[tuple[Region, int]]:
        """Return each replica that lacks committed entries, with its applied index."""
        lagging = []
        for node in self._cluster.servers.values():
            for region in node.server.regions.values():
                applied = region.machine.applied_index
                if applied + LAG_ENTRIES_MIN <= self._invariants.group(region.id).last_index:
                    lagging.append((region, applied))
        return lagging

    def _is_drained(self) -> bool:
        nodes = self._cluster.servers.values()
        regions = (region for node in nodes for region in node.server.regions.values())
        leaders = (region for region in regions if region.replica.is_leader)
        is_unlocked = not self._invariants.transactions.prepared
        return is_unlocked and all(region.machine.transactions.is_drained for region in leaders)

    def _has_ttls(self) -> bool:
        records = (versions[-1].record for versions in self._invariants.history.versions.values())
        return any(record.expiry for record in records if record)

    def _is_led_as_preferred(self, record: RegionRecord) -> bool:
        node = self._cluster.servers.get(record.preferred_leader)
        region = node.server.regions.get(record.id) if node else None
        return record.state is RegionState.SEALED or (
            region is not None and region.replica.is_leader
        )

    def _has_leader(self, record: RegionRecord) -> bool:
        """Return whether a region has a leader with a quorum."""
        peers = (node.raft_store.peers.get(record.id) for node in self._cluster.servers.values())
        for peer in peers:
            if peer and peer.raft.role is LEADER:
                voters = peer.raft.membership.voters
                silent_voters = peer.member_tracker.silent() & set(voters)
                if 2 * len(silent_voters) < len(voters):
                    return True
        return False

    def _is_usable(self) -> bool:
        invariants = self._invariants
        has_space = all(node.has_space for node in self._cluster.servers.values())
        is_allowed = invariants.has_space and invariants.denied_since is None
        is_known = all(map(self._has_final_catalog, self._cluster.servers))
        return has_space and is_allowed and is_known and not invariants.calls.pending

    def _has_final_catalog(self, number: int) -> bool:
        """Return whether a node has applied the system region's whole log.

        An uncommitted entry could still revoke access, even after its request has timed out.
        """
        node = self._cluster.servers[number]
        last_index = max(self._invariants.last_index, node.raft_store.system.raft.log.last_index)
        return node.machine().applied_index == last_index

    def _use_all_keys(self) -> None:
        clerk = self._workload.clerks[-1]
        # A write that is sent to a dropped region on a dead node would have an unknown outcome.
        self.expect_success([clerk.count((b"", b""))])
        self.expect_success([clerk.write(op.put(key + LOG, b"")) for key in self._workload.shards])
        self.expect_success([clerk.scan((b"", b""))])

    def _problems(self) -> Iterator[str]:
        invariants, servers = self._invariants, self._cluster.servers
        if not (self._cluster.roster.is_complete() and len(servers) == len(self._cluster.disks)):
            yield "a node is absent"
        if not invariants.has_space or invariants.denied_since is not None:
            yield "the space is missing or forbidden"
        for record in invariants.records.values():
            yield from self._region_problems(record)
            if record.boundary is Boundary.UNWANTED and not record.children:
                yield f"region {record.id} has not been merged"
        listed = {peer.id for record in invariants.records.values() for peer in record.peers}
        for number, node in servers.items():
            if stored := {*node.disk.logs, *node.disk.states} - listed - {SYSTEM_REGION}:
                yield f"S{number} still stores the dropped peers {stored}"
            if not self._has_final_catalog(number):
                yield f"S{number} has an outdated catalog"
            if node.disk.damaged or not node.has_space:
                yield f"S{number} has a damaged peer or a full disk"

    def _region_problems(self, record: RegionRecord) -> Iterator[str]:
        if record.state is RegionState.SEALED:
            if self._cluster.env.plan.history_ms < SHORT_HISTORY_MS:
                yield f"region {record.id} has not been dropped"
            if not self._has_leader(record):
                return  # faults may cost a sealed region its quorum, and then it cannot be repaired
        replicas = self._invariants.catalog.regions.spaces[SPACE].replicas
        if record.is_changing or len(record.peers) != min(replicas, len(self._cluster.disks)):
            yield f"{record} is changing"
            return
        shard = self._invariants.shards[record.id]
        if set(shard.membership.servers()) != {peer.id for peer in record.peers}:
            yield f"region {record.id} has the members {shard.membership}"
        for peer in record.peers:
            node = self._cluster.servers.get(peer.node)
            running = node.raft_store.peers.get(record.id) if node else None
            if node is None or running is None or record.id not in node.server.regions:
                yield f"region {record.id} does not run on S{peer.node}"
            elif not (running.log_id == peer.id and running.is_voter and running.raft.leader_id):
                yield f"region {record.id} has no vote or no leader on S{peer.node}"
            elif node.machine(record.id).applied_index < shard.last_index:
                yield f"region {record.id} lags on S{peer.node}"
