"""What is drawn for a world of whole nodes, beside what sim/swarm.py draws for every world."""

from random import Random
from typing import NamedTuple

from ...kv.state.sessions import SESSION_IDLE_MS
from ..swarm import FAULTS, Swarm, draw, units_until

__all__ = ["NODE_STRIKES", "NodePlan", "calmed_plan", "draw_nodes", "units_until"]

NODE_STRIKES = {
    "disk_full": (40, 120),
    "lose_disk": (60, 250),
    "old_copy": (20, 80),
    "remove_node": (60, 250),
    "handover": (15, 50),
    "cut_clerk": (10, 40),
    "pause_clerk": (30, 80),
    "restart_clerk": (30, 100),
    "status": (5, 20),
}
"""The faults of whole nodes and their clerks, each with its possible mean ticks between two."""

SHORT_IDLE_MS = 3_000
"""In some worlds sessions expire after this time: no world lasts for an hour. A clerk may wait for
two seconds before it asks again, which must not end its session."""


CHUNK_BYTES_MIN = 500
"""Whole nodes have states of kilobytes, and chunks that overtake each other are sent again. With
smaller chunks a state would not arrive in time."""


class NodePlan(NamedTuple):
    """One seed's configuration of all that a world of Raft cores alone does not have."""

    local_codec: bool  # messages between actors are encoded and decoded
    envelopes: bool  # messages between nodes are sent in envelopes
    torn: float  # chance that an envelope arrives damaged
    hop_units: int  # from one actor of a node to another
    session_idle_ms: int  # after which they expire
    scrub_interval_ms: int  # between two times that the state's hash reads stored keys
    check_ms: int  # between two questions of a node for the hashes of others
    flush_keys: int
    flush_ticks: int
    pending_bytes_max: int
    client_frames_max: int
    reads_max: int
    clerks: int
    readers: float  # chance that a clerk only reads: it stays with any node that answers
    keys: int
    calls_max: int  # of all clerks together
    burst_max: int  # calls at a time
    burst_ticks: int  # between two bursts of one clerk
    deadlines_s: tuple[float, ...]
    reads: float  # chance that a call is a read
    appends: float  # chance that a write is an append; else it is any operation
    padding: int  # the most bytes that a value has beside its token
    notices: float  # chance that a clerk notices that a node is down
    duplicate: float  # of frames between clerks and nodes
    history_ms: int  # how long the past can be read
    founding_ticks: int  # between two faults of nodes that do not take part; 0: no faults


def draw_nodes(random: Random) -> tuple[Swarm, NodePlan]:
    """The configuration of one seed."""
    swarm = draw(random)
    swarm = swarm._replace(
        voters=random.choice((1, 3, 3, 3, 3, 3, 5)),
        learners=0,
        faults=_some(random, FAULTS | NODE_STRIKES),
        requests={},
        chunk_bytes=max(swarm.chunk_bytes, CHUNK_BYTES_MIN),
    )
    if swarm.voters == 1:
        lonely = ("cut_link", "cut_one_way", "partition", "isolate_leader", "depose")
        faults = {kind: mean for kind, mean in swarm.faults.items() if kind not in lonely}
        swarm = swarm._replace(faults=faults)
    return swarm, _draw_plan(random)


def _draw_plan(random: Random) -> NodePlan:
    choice = random.choice
    return NodePlan(
        local_codec=random.random() < 0.2,
        envelopes=random.random() < 0.2,
        torn=choice((0.0, 0.0, 0.01, 0.1)),
        hop_units=choice((1, 5, 50, 500)),
        session_idle_ms=choice((SESSION_IDLE_MS, SESSION_IDLE_MS, SHORT_IDLE_MS)),
        scrub_interval_ms=choice((10, 100, 1_000)),
        check_ms=choice((10, 100, 1_000)),
        flush_keys=choice((1, 3, 1000)),
        flush_ticks=choice((2, 10, 50)),
        pending_bytes_max=choice((150, 1_000, 67_108_864)),
        client_frames_max=choice((1, 3, 4_096)),
        reads_max=choice((1, 4, 65_536)),
        clerks=choice((1, 2, 3, 4)),
        readers=choice((0.0, 0.5)),
        keys=choice((1, 1, 2, 4)),
        calls_max=choice((100, 200, 300)),
        burst_max=choice((1, 3, 10)),
        burst_ticks=choice((1, 3, 10)),
        deadlines_s=choice(((5.0,), (0.02, 0.3), (0.3, 1.0), (0.05, 1.0, 5.0))),
        reads=choice((0.2, 0.5, 0.8)),
        appends=choice((0.3, 0.8, 1.0)),
        padding=choice((0, 0, 20, 200)),
        notices=choice((0.0, 0.5, 1.0)),
        duplicate=choice((0.0, 0.0, 0.0, 0.1)),
        history_ms=choice((10, 200, 600_000)),
        founding_ticks=choice((0, 0, 0, 5, 20)),
    )


def _some(random: Random, kinds: dict[str, tuple[int, ...]]) -> dict[str, int]:
    """Some of these faults, each with its mean ticks between two."""
    return {kind: random.choice(ticks) for kind, ticks in kinds.items() if random.random() < 0.4}


def calmed_plan(plan: NodePlan) -> NodePlan:
    """The same plan without faults, and with long deadlines."""
    return plan._replace(torn=0.0, hop_units=5, notices=1.0, duplicate=0.0, deadlines_s=(60.0,))
