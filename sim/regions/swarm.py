"""Randomly chooses the settings and faults of a region simulation, extending sim/nodes/swarm.py."""

from random import Random
from typing import Literal, NamedTuple

from ...kv.placement.settings import PlacementSettings
from ...kv.state.sessions import SESSION_IDLE_MS
from ..nodes.liveness import for_liveness
from ..nodes.swarm import NodePlan, draw_plan, with_slow_bursts
from ..swarm import Swarm, choose_kinds, draw

FAULTS = {
    "crash": (10, 30, 80),
    "crash_all": (100, 200),
    "pause": (30, 100),
    "partition_link": (20, 60),
    "partition_one_way": (20, 60),
    "partition": (40, 100),
    "isolate_leader": (30, 80),
    "stall_disk": (20, 60),
    "abort_snapshot": (20,),
    "unreachable": (20,),
    "disk_full": (40, 120),
    "lose_disk": (60, 150),
    "remove_node": (60, 150),
    "transfer": (15, 50),
    "partition_clerk": (20, 60),
    "pause_clerk": (30, 80),
    "restart_clerk": (30, 100),
    "status": (20,),
    "disrupt_region": (15, 50),
    "freeze_system": (40, 100),
    "delay_reports": (30, 80),
    "damage_peer": (30, 100),
}
"""Maps each kind of fault to its possible mean intervals in ticks."""

REQUESTS: dict[str, tuple[int, ...]] = {"move": (15, 40), "transfer": (15, 50), "drop": (150, 400)}
"""The possible mean intervals of operator commands, in ticks. Splits and merges are added."""

UNLIMITED = 2**40

SIZE_LIMITS: tuple[int | Literal["auto"], ...] = 25, "auto", UNLIMITED, UNLIMITED

ZONE_LAYOUTS = "aabbc", "abcab", "aabbcc", "aabcd"
"""The zone of each node. In every layout, a majority of the nodes is outside any one zone."""


class RegionPlan(NamedTuple):
    """The randomly chosen settings of the sharded space for one simulation run."""

    shard_keys: int
    replicas: tuple[int, ...]  # each new space picks one of these
    has_auth: bool
    watchers: int


def draw_regions(random: Random) -> tuple[Swarm, NodePlan, RegionPlan]:
    """Randomly choose the cluster, workload and fault settings for one simulation run."""
    choice = random.choice
    plan = RegionPlan(
        shard_keys=choice((3, 5, 8)),
        replicas=choice(((3,), (3,), (3,), (3,), (3,), (1, 2, 3, 5))),
        has_auth=random.random() < 0.2,
        watchers=choice((1, 1, 2)),
    )
    swarm = _draw_swarm(random)
    if plan.has_auth:
        swarm = swarm._replace(faults=swarm.faults | {"revoke": 40})
    if 1 in plan.replicas:  # such a region serves reads without Raft, except while it moves
        swarm = swarm._replace(faults=swarm.faults | {"delay_commits": 40})
    return with_slow_bursts(swarm), _draw_node_plan(random), plan


def draw_with_zones(random: Random) -> tuple[Swarm, NodePlan, RegionPlan]:
    """Like `draw_regions`, but the nodes are in zones, which crash and get partitioned."""
    swarm, plan, regions = draw_regions(random)
    zones = dict(enumerate(random.choice(ZONE_LAYOUTS), 1))
    outages = {"crash_zone": random.choice((40, 150)), "partition_zone": random.choice((40, 150))}
    swarm = swarm._replace(voters=len(zones), faults=swarm.faults | outages)
    # The operator's moves ignore the zones, so balancing must be free to correct them.
    placement = plan.placement._replace(balance=True, operator_hold_ms=random.choice((0, 500)))
    return swarm, plan._replace(zones=zones, placement=placement), regions._replace(replicas=(3,))


def draw_for_liveness(random: Random) -> tuple[Swarm, NodePlan, RegionPlan]:
    """Like `draw_regions`, but the regions come to rest, and several are usually left."""
    swarm, plan, regions = draw_regions(random)
    swarm, plan = for_liveness(swarm, plan)
    requests = swarm.requests | {"split": 60, "merge": 100}
    placement = plan.placement._replace(
        report_ms=random.choice((100, 1_000, 1_000)),
        store_timeout_ms=random.choice((5_000, 600_000)),
        region_bytes_max=UNLIMITED,
        region_load_max=0,
    )
    swarm = swarm._replace(requests=requests, fault_ticks=60)
    return swarm, plan._replace(placement=placement), regions._replace(shard_keys=4, watchers=1)


def _draw_swarm(random: Random) -> Swarm:
    """Randomly choose the Raft, network and fault settings.

    Delays are shorter than in the other simulations, because a split takes many round trips.
    """
    swarm, choice = draw(random), random.choice
    config = swarm.config._replace(
        election_ticks_min=(election_ticks := choice((6, 8))),
        election_ticks_max=election_ticks + choice((3, 6)),
        heartbeat_ticks=3,
        append_bytes_max=choice((100, 1_048_576, 1_048_576)),
        unapplied_bytes_max=choice((500, 67_108_864, 67_108_864)),
        apply_bytes_max=choice((1, 4_194_304, 4_194_304)),
        snapshot_retry_ticks=3,
        transfer_ticks_max=choice((5, 10)),
        # As on real nodes. Without it, a voter that has missed a move keeps voting for itself in
        # new terms, and can block the election of the new voter, which it does not know.
        pre_vote=True,
        # As on real nodes. Without it, a leader that has lost its quorum for good keeps reporting,
        # and the controller waits for a repair that cannot finish.
        check_quorum=True,
    )
    return swarm._replace(
        config=config,
        voters=choice((3, 3, 3, 4, 4, 4, 5)),
        learners=0,
        fault_ticks=choice((60, 100, 150)),
        delay_units=choice((20, 20, 100)),
        delay_spread_units=choice((50, 100, 500, 1_500)),
        loss=min(swarm.loss, 0.05),
        duplicate=min(swarm.duplicate, 0.1),
        turn_units=choice((10, 200, 500, 500)),
        write_spread_units=choice((20, 100, 1_000)),
        save_units=choice((10, 300, 2_000)),
        chunk_bytes=choice((1_000, 100_000)),
        faults=choose_kinds(random, FAULTS, choice((0.15, 0.3, 0.5))),
        requests=choose_kinds(random, REQUESTS, 0.5)
        | {"split": choice((10, 20, 60)), "merge": choice((5, 15, 60))},
    )


def _draw_node_plan(random: Random) -> NodePlan:
    choice = random.choice
    placement = PlacementSettings(
        region_bytes_max=choice(SIZE_LIMITS),
        region_load_max=choice((0, 0, 5)),
        store_timeout_ms=choice((300, 1_000, 600_000)),
        balance=random.random() < 0.6,
        merge_idle_ms=choice((0, 0, 100, 500)),
        report_ms=choice((50, 100, 100)),
        operator_hold_ms=choice((0, 500, 600_000)),
        peer_overhead_bytes=100,
        early_split_bytes=25,
    )
    return draw_plan(random)._replace(
        placement=placement,
        local_codec=random.random() < 0.1,
        envelopes=False,
        session_idle_ms=SESSION_IDLE_MS,
        scrub_interval_ms=choice((200, 1_000)),
        hash_check_ms=choice((300, 5_000)),
        flush_keys=choice((3, 1_000, 1_000)),
        flush_ticks=choice((10, 50, 500)),
        pending_bytes_max=choice((1_000, 67_108_864, 67_108_864)),
        client_requests_max=choice((3, 4_096)),
        reads_max=choice((4, 65_536)),
        clerks=choice((1, 2, 3)),
        burst_ticks=choice((5, 10, 20)),
        burst_max=choice((1, 3, 6)),
        reads=choice((0.2, 0.5)),
        timeouts_s=choice(((5.0,), (5.0,), (0.05, 1.0, 5.0))),
        duplicate=0.0,  # a client reroutes a refused write, which relies on TCP not to repeat it
        history_ms=choice((10, 300, 600_000, 600_000)),
        slice_steps=choice((20, 5_000, 5_000)),
        bootstrap_fault_ticks=0,
    )
