"""Draws each seed's configuration: cluster size, latencies, limits and faults.

This is swarm testing: each kind of fault is on or off, at a fixed rate, for a whole run. With every
fault enabled the cluster would rarely commit, and some bugs appear only when little else happens.
"""

from random import Random
from typing import NamedTuple

from ..raft.state.record import RaftConfig
from .transcript import TICK

LEASE_CLOCKS = {10: 4, 50: 20}
"""Maps a `lease_drift_percent` setting to the clock drift, in percent, to simulate with it.

Each clock may run fast or slow by this much without making leader leases unsafe.
"""

SERVERS_MAX = 9
"""The maximum number of servers in a simulation, including removed and never-added ones."""


class Swarm(NamedTuple):
    """The randomly chosen settings of one simulation run.

    Fields that end in `_units` are in simulated time units, which are thousandths of a tick.
    """

    config: RaftConfig
    voters: int
    learners: int
    fault_ticks: int
    codec: bool  # pass messages through the codec
    # the network
    delay_units: int
    delay_spread_units: int
    straggler: float  # chance of a delay ten times the usual
    loss: float
    duplicate: float
    in_order: bool  # messages between two servers keep their order
    corrupt: float  # chance that a snapshot chunk is corrupted
    crash_installing: float  # chance of a crash while a snapshot is being written
    # the servers
    turn_units: int  # how long a server collects messages before its turn
    write_units: int
    write_spread_units: int
    apply_units: int
    stage_units: int  # to store a chunk of a snapshot, or to verify the last one
    save_units: int  # to save the state in the background
    clock_percent: int  # maximum clock error
    chunk_bytes: int
    snapshot_padding: int
    payload_bytes: int
    # kind of event -> mean number of ticks between two such events
    faults: dict[str, int]
    requests: dict[str, int]


FAULTS = {
    "crash": (15, 40, 120),
    "crash_all": (150, 300),
    "pause": (20, 60, 150),
    "partition_link": (10, 40, 100),
    "partition_one_way": (10, 40, 100),
    "partition": (40, 100),
    "isolate_leader": (20, 60),
    "depose": (30, 60),
    "stall_disk": (20, 60),
    "clock": (50,),
    "abort_snapshot": (10, 40),
    "unreachable": (5, 30),
}
"""Maps each kind of fault to the possible mean intervals between its occurrences, in ticks."""

REQUESTS = {
    "read": (1, 3, 10),
    "transfer": (15, 50),
    "change": (10, 25, 60),
    "forget_leader": (20, 80),
    "save": (4, 15, 60),
}
"""Maps each kind of request to the mean intervals, in ticks, from which a simulation picks one.

Proposals are not listed, because their rate is chosen separately.
"""


def draw(random: Random) -> Swarm:
    """Randomly choose the cluster and fault settings for one simulation run."""
    config = _config(random)
    swarm = Swarm(
        config=config,
        voters=random.choice((3, 3, 3, 4, 5, 5, 5, 6, 7)),
        learners=random.choice((0, 0, 0, 1)),
        fault_ticks=random.choice((150, 300, 300, 450)),
        codec=random.random() < 0.15,
        delay_units=random.choice((20, 20, 100, 500)),
        delay_spread_units=random.choice((50, 100, 500, 2000, 8000)),
        straggler=_sometimes(random, 0.3, (0.001, 0.01, 0.1)),
        loss=_sometimes(random, 0.5, (0.01, 0.05, 0.2)),
        duplicate=_sometimes(random, 0.4, (0.01, 0.1, 0.3)),
        in_order=random.random() < 0.3,
        corrupt=_sometimes(random, 0.4, (0.02, 0.1)),
        crash_installing=_sometimes(random, 0.4, (0.1, 0.5)),
        turn_units=random.choice((0, 10, 100, 400)),
        write_units=random.choice((20, 100, 500)),
        write_spread_units=random.choice((20, 100, 1000, 5000)),
        apply_units=random.choice((0, 0, 0, 100, 2000)),
        stage_units=random.choice((0, 0, 300)),
        save_units=random.choice((10, 1000, 5000)),
        clock_percent=random.choice((0, 2, 10, 30)),
        chunk_bytes=random.choice((20, 60, 1000)),
        snapshot_padding=random.choice((0, 100, 300)),
        payload_bytes=random.choice((0, 0, 30, 200)),
        faults=choose_kinds(random, FAULTS, 0.45),
        requests=choose_kinds(random, REQUESTS, 0.75) | {"propose": random.choice((1, 1, 2, 5))},
    )
    return _for_leases(random, swarm) if config.lease_reads else swarm


def _for_leases(random: Random, swarm: Swarm) -> Swarm:
    """Adjust a simulation's settings to make bugs in leader leases likely to show.

    Clock drift stays within the configured bound, so a correct implementation still passes. Lease
    bugs are hard to hit by chance: the leader must be partitioned, and a new leader must commit a
    write within a tick or two.
    """
    return swarm._replace(
        delay_spread_units=random.choice((50, 50, 100, swarm.delay_spread_units)),
        turn_units=random.choice((0, 10, swarm.turn_units)),
        write_spread_units=random.choice((20, 20, swarm.write_spread_units)),
        clock_percent=LEASE_CLOCKS[swarm.config.lease_drift_percent],
        faults=swarm.faults | {"isolate_leader": 20},
        requests=swarm.requests | {"read": 1},
    )


def _config(random: Random) -> RaftConfig:
    """Choose random Raft settings. Limits tend to be small, so that the simulation hits them."""
    choice = random.choice
    election_ticks_min = choice((6, 10, 15, 15))
    check_quorum = random.random() < 0.75
    return RaftConfig(
        election_ticks_min=election_ticks_min,
        election_ticks_max=choice((election_ticks_min + 3, election_ticks_min * 2)),
        heartbeat_ticks=choice((1, 2, 3)),
        append_bytes_max=choice((1, 100, 1000, 1_048_576)),
        inflight_messages_max=choice((1, 2, 8, 64)),
        inflight_bytes_max=choice((1, 200, 8_388_608)),
        unapplied_bytes_max=choice((50, 500, 67_108_864)),
        apply_bytes_max=choice((1, 200, 4_194_304)),
        reads_max=choice((1, 4, 65_536)),
        snapshot_window_bytes=choice((1, 100, 4_194_304)),
        snapshot_retry_ticks=choice((3, 20)),
        log_trailing_entries=choice((0, 0, 5, 50)),
        log_behind_bytes_max=choice((1, 100, 1000, 134_217_728)),
        promote_lag_entries_max=choice((0, 3, 1000)),
        transfer_ticks_max=choice((5, 30)),
        disk_stall_ticks_max=choice((10, 30, 100)),
        pre_vote=random.random() < 0.8,
        check_quorum=check_quorum,
        lease_reads=check_quorum and random.random() < 0.4,
        lease_drift_percent=choice(tuple(LEASE_CLOCKS)),
    )


def _sometimes(random: Random, chance: float, strengths: tuple[float, ...]) -> float:
    return random.choice(strengths) if random.random() < chance else 0.0


def choose_kinds(
    random: Random, kinds: dict[str, tuple[int, ...]], chance: float
) -> dict[str, int]:
    """Choose at random which kinds of fault or request a simulation run will generate.

    Returns:
        A dict from each chosen kind to the mean number of ticks between its occurrences.
    """
    return {kind: random.choice(ticks) for kind, ticks in kinds.items() if random.random() < chance}


def units_until(random: Random, mean_ticks: int) -> int:
    """Return a random delay that averages `mean_ticks` ticks, in thousandths of a tick."""
    return int(random.expovariate(1 / (mean_ticks * TICK))) + 1


def healed(swarm: Swarm) -> Swarm:
    """Return the settings for the healing phase, in which messages also keep their order.

    A real connection does too. A follower drops a chunk that overtakes another, so reordering is a
    fault that would keep delaying every snapshot.
    """
    return without_faults(swarm)._replace(in_order=True)


def without_faults(swarm: Swarm) -> Swarm:
    """Return a copy of the simulation settings with no faults, short delays and little drift.

    Clock drift is limited to 2%.
    """
    return swarm._replace(
        delay_units=20,
        delay_spread_units=100,
        straggler=0.0,
        loss=0.0,
        duplicate=0.0,
        corrupt=0.0,
        crash_installing=0.0,
        write_units=20,
        write_spread_units=100,
        apply_units=min(swarm.apply_units, 100),
        save_units=10,
        clock_percent=min(swarm.clock_percent, 2),
        faults={},
        requests={},
    )
