"""Randomly chooses the settings and faults of a whole-node simulation, extending sim/swarm.py."""

from collections.abc import Mapping
from random import Random
from typing import NamedTuple

from ...kv.placement.settings import PlacementSettings
from ...kv.state.sessions import SESSION_IDLE_MS
from ...messages.payload import NO_QUOTAS, Quotas
from ..swarm import FAULTS, Swarm, choose_kinds, draw

NODE_FAULTS = {
    "disk_full": (40, 120),
    "lose_disk": (60, 250),
    "remove_node": (60, 250),
    "transfer": (15, 50),
    "alarm": (60, 150),
    "partition_clerk": (10, 40),
    "pause_clerk": (30, 80),
    "restart_clerk": (30, 100),
    "status": (5, 20),
}
"""Maps each kind of node or client fault to its possible mean intervals in ticks."""

RESIZE_FAULTS = {"shrink": 10, "delay_commits": 40}
"""The additional faults of the runs in which the cluster shrinks to one node and grows again."""

BURSTS_CHANCE = 0.25
RESIZE_CHANCE = 0.15
RESIZE_TICKS = 500

PARTITION_FAULTS = ("partition_link", "partition_one_way", "partition", "isolate_leader", "depose")

SHORT_IDLE_MS = 3_000
"""A session timeout short enough to be reached in a simulation. It must exceed the two seconds that
a clerk may wait between retries."""

QUOTAS = Quotas(30, 1, 0), Quotas(150, 1, 4)

CHUNK_BYTES_MIN = 500
"""The smallest snapshot chunk size in a node simulation.

A node's state is several kilobytes, and reordered chunks are resent. With smaller chunks, a
snapshot would not arrive before the liveness checks time out.
"""


class NodePlan(NamedTuple):
    """The randomly chosen settings of the nodes and clients for one simulation run."""

    local_codec: bool  # pass messages between actors through the codec
    envelopes: bool  # pack peer messages into envelopes
    corrupt_envelope: float  # chance that an envelope is corrupted
    hop_units: int  # maximum latency between two actors of a node
    session_idle_ms: int
    scrub_interval_ms: int
    hash_check_ms: int
    flush_keys: int
    flush_ticks: int
    pending_bytes_max: int
    client_requests_max: int
    reads_max: int
    clerks: int
    readers: float  # chance that a clerk only reads, and so stays with any node that responds
    keys: int
    calls_max: int  # for all clerks together
    burst_max: int  # calls that a clerk makes at once
    burst_ticks: int  # mean interval between a clerk's bursts
    timeouts_s: tuple[float, ...]
    reads: float  # chance that a call is a read
    appends: float  # chance that a write is an append rather than a random command
    padding: int  # maximum bytes added to a value
    connection_refused: float  # chance that a request to a stopped node fails at once
    duplicate: float  # chance that a client frame is duplicated
    history_ms: int
    slice_steps: int  # the work per turn; small values pause commands after every chunk
    tiny_limits: bool  # shrink pages, results and entries (limits.py)
    bootstrap_fault_ticks: int  # mean interval between faults of bootstrapping nodes; 0 for none
    quotas: Quotas = NO_QUOTAS  # of the nodes with odd numbers, so that the configurations differ
    placement: PlacementSettings = PlacementSettings()
    background_ticks: int = 1  # between the timer ticks of all actors but Raft
    has_cold_data: bool = False  # reads sometimes wait for the disk
    zones: Mapping[int, str] = {}  # by node; empty if the nodes have no zones

    def nodes_in_zone_of(self, number: int) -> list[int]:
        return [node for node, zone in self.zones.items() if zone == self.zones[number]]

    def without_faults(self) -> NodePlan:
        """Return a copy of these settings with faults disabled and a long client timeout."""
        return self._replace(
            corrupt_envelope=0.0,
            hop_units=5,
            connection_refused=1.0,
            duplicate=0.0,
            quotas=NO_QUOTAS,
            timeouts_s=(60.0,),
        )


def draw_nodes(random: Random) -> tuple[Swarm, NodePlan]:
    """Randomly choose the cluster, workload and fault settings for one simulation run."""
    swarm, plan = draw(random), draw_plan(random)
    voters = random.choice((1, 3, 3, 3, 3, 3, 5))
    faults = choose_kinds(random, FAULTS | NODE_FAULTS, 0.4)
    if voters == 1:
        faults = {kind: mean for kind, mean in faults.items() if kind not in PARTITION_FAULTS}
    chunk_bytes = max(swarm.chunk_bytes, CHUNK_BYTES_MIN)
    swarm = swarm._replace(
        voters=voters, learners=0, faults=faults, requests={}, chunk_bytes=chunk_bytes
    )
    # A generator of its own leaves the rest of each seed's run independent of the quotas.
    quotas = Random(repr(plan)).choice((NO_QUOTAS,) * 4 + QUOTAS)
    if voters > 1 and Random(repr(swarm)).random() < RESIZE_CHANCE:
        swarm = swarm._replace(faults=faults | RESIZE_FAULTS, fault_ticks=RESIZE_TICKS)
    return with_slow_bursts(swarm), plan._replace(quotas=quotas)


def with_slow_bursts(swarm: Swarm) -> Swarm:
    """Let the nodes of some runs respond in bursts, without changing the other runs."""
    if Random(f"bursts {swarm}").random() >= BURSTS_CHANCE:
        return swarm
    return swarm._replace(faults={**swarm.faults, "slow_bursts": 40})


def draw_plan(random: Random) -> NodePlan:
    """Randomly choose the settings for nodes and clients."""
    choice = random.choice
    return NodePlan(
        local_codec=random.random() < 0.2,
        envelopes=random.random() < 0.2,
        corrupt_envelope=choice((0.0, 0.0, 0.01, 0.1)),
        hop_units=choice((1, 5, 50, 500)),
        session_idle_ms=choice((SESSION_IDLE_MS, SESSION_IDLE_MS, SHORT_IDLE_MS)),
        scrub_interval_ms=choice((10, 100, 1_000)),
        hash_check_ms=choice((10, 100, 1_000)),
        flush_keys=choice((1, 3, 1000)),
        flush_ticks=choice((2, 10, 50)),
        pending_bytes_max=choice((150, 1_000, 67_108_864)),
        client_requests_max=choice((1, 3, 4_096)),
        reads_max=choice((1, 4, 65_536)),
        clerks=choice((1, 2, 3, 4)),
        readers=choice((0.0, 0.5)),
        keys=choice((1, 1, 2, 4)),
        calls_max=choice((100, 200, 300)),
        burst_max=choice((1, 3, 10)),
        burst_ticks=choice((1, 3, 10)),
        timeouts_s=choice(((5.0,), (0.02, 0.3), (0.3, 1.0), (0.05, 1.0, 5.0))),
        reads=choice((0.2, 0.5, 0.8)),
        appends=choice((0.3, 0.8, 1.0)),
        padding=choice((0, 0, 20, 200)),
        connection_refused=choice((0.0, 0.5, 1.0)),
        duplicate=choice((0.0, 0.0, 0.0, 0.1)),
        history_ms=choice((10, 200, 600_000)),
        slice_steps=choice((20, 100, 5_000, 5_000)),
        tiny_limits=random.random() < 0.3,
        bootstrap_fault_ticks=choice((0, 0, 0, 5, 20)),
    )
