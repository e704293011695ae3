"""The liveness mode with regions: each region whose majority is in the core must make progress.

Only the keys that are locked for a transaction with a region that has no quorum are exempt.
"""

from collections.abc import Iterator

from ...kv.clerk import op
from ...kv.commands.command import Key, Name
from ...kv.commands.noop import Noop
from ...kv.commands.regions import MergeRegions, SplitRegion
from ...messages.peer import SYSTEM_REGION
from ...messages.regions import SERVING, RegionRecord, RegionState, contains
from ..invariants.keys import SPACE, ShardCall
from ..invariants.shards import CatalogInvariants
from ..nodes.cluster import NodeCluster
from ..nodes.liveness import LastingFaults
from ..nodes.network import RegionFault
from ..transcript import TICK
from .clerks import COUNTER, LOG, OPERATOR_LOGIN, USER_LOGIN, ShardClerk, Workload
from .operator import RegionOperator

USER_CLERK = 6
ADMIN_CLERK = 7

CALM_CHANCE = 0.4
"""The chance that all nodes are healthy, though perhaps slow. Only then can a merge start."""

LOSS_CHANCE = 0.7

RECOVERY_DELAYS = 120
"""How many syncs and round trips a split or a merge may take for one step, or to come to rest."""

TRANSACTION_DELAYS = 12
"""How many syncs and round trips a transaction across regions may take, beyond the timeout."""


class RegionLiveness:
    """Checks that regions serve under lasting faults, and while others have lost their quorum."""

    def __init__(
        self,
        cluster: NodeCluster,
        invariants: CatalogInvariants,
        workload: Workload,
        operator: RegionOperator,
    ) -> None:
        self._cluster = cluster
        self._timeline = cluster.timeline
        self._random = cluster.timeline.random
        self._invariants = invariants
        self._workload = workload
        self._operator = operator
        self._faults = LastingFaults(cluster)
        self._lost = 0  # the region whose messages are all dropped
        self._steps: set[tuple[int, RegionState]] = set()
        self._keys_of: dict[ShardCall, list[bytes]] = {}
        # A clerk's writes wait for its earlier ones, so these clerks never touch a stuck lock.
        self._user = ShardClerk(cluster.env, invariants, USER_CLERK, USER_LOGIN)
        self._admin = ShardClerk(cluster.env, invariants, ADMIN_CLERK, OPERATOR_LOGIN)

    def run(self) -> None:
        """Require progress, and again after a region is lost while its neighbors change."""
        faults = self._faults
        faults.start(CALM_CHANCE)
        self._admin.extra_timeout_units = TRANSACTION_DELAYS * faults.delay_ticks * TICK
        self._require_progress(is_brief=True)
        if faults.has_stalled:
            return
        if len(self._working()) > 1 and not faults.is_core_full:
            loses_region = not faults.has_one_problem and self._random.random() < LOSS_CHANCE
            survivor = self._lose_region() if loses_region else None
            if survivor or self._working():  # the lost region may have shared its stores with all
                self._change(survivor or self._random.choice(self._working()))
        self._require_progress(is_brief=False)

    def _require_progress(self, *, is_brief: bool) -> None:
        self._faults.require_progress(
            self._submit,
            lambda: [SYSTEM_REGION, *(record.id for record in self._working())],
            is_excused=self._is_excused,
            unfinished=lambda: next(self._unfinished(), ""),
            steps=self._count_steps,
            is_brief=is_brief,
            recovery_delays=RECOVERY_DELAYS,
        )

    def _count_steps(self) -> int:
        """Count the states that parents have reached. Starting a change over adds none."""
        records = self._invariants.records.values()
        self._steps |= {(record.id, record.state) for record in records if record.children}
        return len(self._steps)

    def _submit(self) -> list[ShardCall]:
        clerk = self._user if self._invariants.denied_since is None else self._admin
        keys = self._usable_keys()
        logs = [key for key in keys if key.endswith(LOG)]
        counters = [key for key in keys if key.endswith(COUNTER)]
        self._keys_of = {self._admin.call(Noop()): []}  # a write to the system region
        for key in logs:
            write = op.delete(key) if self._faults.is_core_full else op.put(key, b"")
            self._keys_of |= {clerk.write(write): [key], clerk.get(key): [key]}
        if len(counters) > 1 and not self._faults.is_core_full:
            pair = self._random.sample(counters, 2)
            self._keys_of[self._transfer(self._admin, pair)] = pair
        return list(self._keys_of)

    def _transfer(self, clerk: ShardClerk, keys: list[bytes]) -> ShardCall:
        return clerk.write(op.txn(then=[op.increment(key) for key in keys]))

    def _is_excused(self, call: ShardCall) -> bool:
        """Return whether a call's keys have moved out of the core, or got stuck, since it began."""
        return not set(self._keys_of[call]) <= set(self._usable_keys())

    def _working(self) -> list[RegionRecord]:
        records = self._invariants.records.values() if self._invariants.has_space else ()
        return [each for each in records if each.state in SERVING and self._works(each.id)]

    def _works(self, region: int) -> bool:
        """Return whether a region can respond, along with the other parent of its merge."""
        record = self._invariants.records.get(region)
        if record is None:
            return True  # the system region, or one that has been dropped
        partners = self._invariants.catalog.regions.partners(record)
        needed = partners if record.state is RegionState.SEALING else [record]
        for each in needed:
            outside = [peer.id for peer in each.peers if peer.node not in self._faults.core]
            if each.id == self._lost or not self._operator.has_quorum(each, outside):
                return False
        return all(map(self._works, record.parents)) or self._has_started(record)

    def _has_started(self, record: RegionRecord) -> bool:
        """Return whether a child no longer needs its parents on any node of the core."""
        peers = (peer for peer in record.desired_peers if peer.node in self._faults.core)
        return all(peer.id in self._cluster.disks[peer.node].logs for peer in peers)

    def _usable_keys(self) -> list[bytes]:
        invariants = self._invariants
        parts = invariants.transactions.prepared.values()
        stuck = {key for part in parts if not self._works(part.decider) for key in part.keys}
        ranges = [(record.start, record.end) for record in self._working()]
        return [
            key for keys in ranges for key in invariants.history.keys_in(keys) if key not in stuck
        ]

    def _lose_region(self) -> RegionRecord | None:
        """Cut off a region in mid-transaction, and return the transaction's other region."""
        clerk = self._workload.clerks[-1]
        prepared = self._invariants.transactions.prepared
        counters = [key for key in self._usable_keys() if key.endswith(COUNTER)]
        if len(counters) < 2:
            return None
        is_backup = self._random.random() < 0.2
        earlier = set(prepared)
        call = clerk.cut() if is_backup else self._transfer(clerk, [counters[0], counters[-1]])
        while True:
            new = [key for key, part in prepared.items() if key not in earlier and part.decider]
            if new:
                break
            if call.outcome:
                return None
            self._timeline.run(TICK // 20)
        participant, transaction = new[0]
        decider = prepared[participant, transaction].decider
        self._lost, survivor = self._random.sample([participant, decider], 2)
        self._faults.note("regions without a quorum", [self._lost])
        self._cluster.network.start_region_fault(RegionFault(self._lost, None))
        # A clerk with an outdated route may have chosen a decider that has been dropped.
        return self._invariants.records.get(survivor)

    def _change(self, record: RegionRecord) -> None:
        """Ask for a region to be merged with a working neighbor, or else to be split."""
        neighbors = [
            each
            for each in self._working()
            if b"" < each.end == record.start or b"" < record.end == each.start
        ]
        keys = record.start, record.end
        inside = [key for key in self._workload.shards if contains(keys, (key, key + b"\0"))]
        if neighbors and self._random.random() < 0.8:
            call = self._admin.call(MergeRegions(record.id, self._random.choice(neighbors).id))
        else:
            call = self._admin.call(SplitRegion(Name(SPACE), Key((inside or [b"-"])[-1])))
        while not call.outcome:
            self._timeline.run(TICK)

    def _unfinished(self) -> Iterator[str]:
        """Describe the splits and merges that are in progress, although they need not wait."""
        for record in self._working():
            if record.children and not any(map(self._must_wait, self._partners(record))):
                yield f"region {record.id} is still {record.state.name.lower()}"

    def _partners(self, record: RegionRecord) -> list[RegionRecord]:
        return self._invariants.catalog.regions.partners(record)

    def _cannot_copy(self, record: RegionRecord, node: int) -> bool:
        """Return whether a node outside the core has a stalled disk, or lacks the region's data."""
        if node in self._faults.stalled:
            return True
        if node in self._faults.core or node not in self._cluster.servers:
            return False
        region = self._cluster.servers[node].server.regions.get(record.id)
        return region is not None and region.machine.shard is None

    def _must_wait(self, record: RegionRecord) -> bool:
        if self._faults.is_core_full or any(
            self._cannot_copy(record, p.node) for p in record.peers
        ):
            return True  # the region waits a minute for such replicas to copy their keys
        if not all(node.raft().leader_id for node in self._faults.running_core()):
            return True  # a system leader outside the core may reach only a part of it
        regions = (node.server.regions for node in self._faults.running_core())
        states = [each[record.id].machine.transactions for each in regions if record.id in each]
        deciders = [lock.decider for each in states for lock in each.locks.values()]
        decisions = [decision for each in states for decision in each.decisions.values()]
        participants = [one for decision in decisions for one in decision.participants]
        return not all(map(self._works, [record.id, *deciders, *participants]))
