"""Splits the mean latency of a put into stages, using the nodes' counters."""

from collections.abc import Mapping
from typing import NamedTuple

STAGES = {
    "clerk": "client CPU time",
    "decode": "decoding the requests that the leader received in the same turn",
    "previous batch": "waiting for the previous batch and for its clients' next requests",
    "propose": "passing the batch to Raft and the commit back to the KVServer",
    "log write": "the leader's own log write",
    "replicate": "additional time until a quorum has the entry",
    "apply": "applying the batch",
    "reply": "sending the batch's responses",
    "network and waiting": "the remainder: sockets, waiting for a CPU, the clerk's other calls",
}
"""The stages of a put, in order, each mapped to its description."""

Counts = Mapping[str, int]
"""Maps each of a node's counters to its increase during the load."""


class Stage(NamedTuple):
    """One step in processing a put, such as the log write, and its mean time in microseconds."""

    name: str
    us: float


class NodeCost(NamedTuple):
    """The time that one node's threads and log writes take during a put benchmark.

    The per-put thread times are wall-clock times, so they include waiting for a CPU.
    """

    name: str
    kvserver_us: float
    raft_us: float
    puts_per_write: float
    write_ms: float  # as seen by Raft
    sync_ms: float  # the part of write_ms spent in the log writer


class Profile(NamedTuple):
    """A breakdown of a put's latency into processing steps, measured under one load."""

    clients: int
    per_s: float
    mean_us: float
    stages: list[Stage]
    leader: str
    nodes: list[NodeCost]


def compute_stages(leader: Counts, clerk_us: float, mean_us: float) -> list[Stage]:
    """Split a put's mean latency into processing steps, using the leader's timing counters.

    Raft's steps are timed per batch of requests, so their share of one put is an estimate. Any time
    that the counters do not cover is reported as "network and waiting".
    """
    batch_us = _us(leader, "frames_batch_ns", "frames_batched")
    mean_batch_us = _us(leader, "batches_ns", "batches")
    commit = batch_us * min(1.0, _ratio(_us(leader, "commits_ns", "commits"), mean_batch_us))
    write = batch_us * min(1.0, _ratio(_us(leader, "writes_ns", "writes"), mean_batch_us))
    durations = {
        "clerk": clerk_us,
        "decode": _us(leader, "frames_decode_ns", "frames"),
        "previous batch": _us(leader, "frames_gather_ns", "frames"),
        "propose": batch_us - max(commit, write),
        "log write": write,
        "replicate": max(0.0, commit - write),
        "apply": _us(leader, "frames_apply_ns", "frames_batched"),
        "reply": _us(leader, "frames_reply_ns", "frames_batched"),
    }
    durations["network and waiting"] = mean_us - sum(durations.values())
    return [Stage(name, durations[name]) for name in STAGES]


def node_cost(name: str, counts: Counts, puts: int) -> NodeCost:
    """Compute a node's thread time per put, and its time per log write, from its counters."""
    return NodeCost(
        name,
        kvserver_us=_ratio(counts["kvserver_busy_ns"], puts) / 1e3,
        raft_us=_ratio(counts["raft_busy_ns"], puts) / 1e3,
        puts_per_write=_ratio(puts, counts["writes"]),
        write_ms=_us(counts, "writes_ns", "writes") / 1e3,
        sync_ms=_us(counts, "syncs_ns", "writes") / 1e3,
    )


def _us(counts: Counts, total_ns: str, count: str) -> float:
    return _ratio(counts[total_ns], counts[count]) / 1e3


def _ratio(part: float, whole: float) -> float:
    return part / whole if whole else 0.0
