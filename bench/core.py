"""Benchmarks the Raft core and the codec, without disk or network.

    python -m kvorum.bench.core [--quick]

In each round, the leader of three in-process servers proposes a batch, and messages are delivered
until all three have applied it. Writes complete instantly, so only raft/ is measured. Results are
medians of interleaved samples.
"""

import argparse
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from random import Random
from statistics import median
from time import perf_counter
from typing import TypeVar

from ..messages.codec import decode, encode
from ..messages.peer import (
    COMMAND,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    HardState,
    Heartbeat,
    Membership,
    Message,
    Snapshot,
)
from ..raft import core
from ..raft.election import campaign
from ..raft.state.record import PersistentState, ProposedAt, Raft, RaftConfig

PAYLOAD = bytes(256)
BATCHES = (1, 64, 1000)
SERVERS = (1, 2, 3)
CALLS_PER_CLOCK_READ = 8  # reading the clock takes as long as encoding a heartbeat

Name = TypeVar("Name")

HEADER = (0, 1, 2, 7)
MESSAGES: Mapping[str, Message] = {
    "Heartbeat": Heartbeat(*HEADER, 1_000_000, 70_000),
    "AppendEntriesReply": AppendEntriesReply(
        *HEADER, success=True, match_index=1_000_000, prev_log_index=1_000_000, hint_term=0
    ),
    **{
        f"AppendEntries of {batch:,}": AppendEntries(
            *HEADER, 999_999, 7, 999_990, (Entry(7, COMMAND, PAYLOAD),) * batch
        )
        for batch in BATCHES
    },
}


class InProcessCluster:
    """Three Raft servers with instant delivery. Server 1 is the leader."""

    def __init__(self) -> None:
        initial = Snapshot(0, 0, Membership(voters=SERVERS))
        saved = PersistentState(HardState(0, 0, 0), initial, (), 0)
        self.servers = {
            server: core.start(0, server, RaftConfig(), Random(server), saved) for server in SERVERS
        }
        self.leader = self.servers[1]
        campaign(self.leader)
        self.settle()

    def round(self, payloads: Sequence[bytes]) -> None:
        """Replicate and apply a batch of commands on all servers, then compact their logs."""
        proposed = core.propose(self.leader, payloads)
        assert isinstance(proposed, ProposedAt)
        self.settle()
        for raft in self.servers.values():
            assert raft.last_applied == proposed.last_index
            core.state_saved(raft, raft.last_applied)

    def settle(self) -> None:
        """Deliver messages, complete writes and apply entries until every server is idle."""
        busy = True
        while busy:
            busy = False
            for raft in self.servers.values():
                busy |= self._work(raft)

    def _work(self, raft: Raft) -> bool:
        ready = core.ready(raft)
        self._deliver(ready.messages)
        if ready.write:
            self._deliver(ready.write.messages)
            core.persisted(raft, ready.write)
        if ready.committed:
            core.applied(raft, ready.committed.last_index)
        return bool(ready.messages or ready.write or ready.committed)

    def _deliver(self, messages: Sequence[Message]) -> None:
        for message in messages:
            core.step(self.servers[message.target], message)


def main() -> None:
    """Benchmark Raft replication and message encoding, and print a table for each."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.core", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="run a short smoke test")
    quick = parser.parse_args().quick
    samples, seconds = (1, 0.01) if quick else (9, 0.2)

    print(f"core: three servers, entries of {len(PAYLOAD)} bytes, until applied on all")
    print(f"{'batch':>24}{'entries/s':>14}{'µs per round':>14}")
    clusters = {batch: InProcessCluster() for batch in BATCHES}
    rounds = {
        batch: partial(cluster.round, [PAYLOAD] * batch) for batch, cluster in clusters.items()
    }
    for batch, seconds_each in _measure(rounds, samples, seconds).items():
        print(f"{batch:>24,}{batch / seconds_each:>14,.0f}{seconds_each * 1e6:>14,.1f}")

    print(f"\ncodec\n{'message':>24}{'bytes':>14}{'µs to encode':>14}{'µs to decode':>14}")
    frames = {name: encode(message) for name, message in MESSAGES.items()}
    encoding = {name: partial(encode, message) for name, message in MESSAGES.items()}
    decoding = {name: partial(decode, frame) for name, frame in frames.items()}
    encoded = _measure(encoding, samples, seconds / 4)
    decoded = _measure(decoding, samples, seconds / 4)
    for name, frame in frames.items():
        times = f"{encoded[name] * 1e6:>14,.2f}{decoded[name] * 1e6:>14,.2f}"
        print(f"{name:>24}{len(frame):>14,}{times}")


def _measure(
    actions: Mapping[Name, Callable[[], object]], samples: int, seconds: float
) -> dict[Name, float]:
    """Return the median seconds per call of each action."""
    timings: dict[Name, list[float]] = {name: [] for name in actions}
    for _ in range(samples):
        for name, action in actions.items():
            timings[name].append(_sample(action, seconds))
    return {name: median(times) for name, times in timings.items()}


def _sample(action: Callable[[], object], seconds: float) -> float:
    """Call `action` repeatedly for `seconds`, and return the mean time per call."""
    calls = 0
    started = now = perf_counter()
    while now - started < seconds:
        for _ in range(CALLS_PER_CLOCK_READ):
            action()
        calls += CALLS_PER_CLOCK_READ
        now = perf_counter()
    return (now - started) / calls


if __name__ == "__main__":
    main()
