"""Tests that the core simulation detects bugs, is reproducible, and exercises every fault."""

import re
from random import Random

import pytest

from kvorum.messages.peer import (
    COMMAND,
    Entry,
    HardState,
    HeartbeatReply,
    InstallSnapshot,
    Membership,
    Snapshot,
)
from kvorum.raft import election, membership
from kvorum.raft.core import Action, Change
from kvorum.raft.state.record import (
    CommittedEntries,
    PersistentState,
    ReadState,
    Ready,
    Write,
    match_indexes,
)
from kvorum.sim import runner
from kvorum.sim.core import machine, partial_ready
from kvorum.sim.core.disk import SimulatedDisk
from kvorum.sim.core.machine import SimulatedState
from kvorum.sim.core.simulation import Simulation
from kvorum.sim.core.snapshots import SnapshotTransfers
from kvorum.sim.swarm import draw, without_faults
from kvorum.sim.transcript import Transcript, describe
from tests.sim.seeds import run_simulation, transcript_digest

pytestmark = pytest.mark.exhaustive

TRIO = Membership((1, 2, 3))


def test_detects_commit_without_a_majority(monkeypatch):
    monkeypatch.setattr(membership, "quorum_index", lambda raft: max(match_indexes(raft).values()))

    assert "not durable on a majority" in first_failure()


def test_detects_failure_to_elect_a_leader(monkeypatch):
    monkeypatch.setattr(election, "campaign", lambda _, **__: None)

    assert "liveness: no leader" in first_failure()


def test_reports_any_exception_as_a_failure(monkeypatch):
    monkeypatch.setattr(election, "on_tick", raise_key_error)

    assert "failed: KeyError(1)" in first_failure()


@pytest.mark.slow
def test_failure_prints_a_replay_command(monkeypatch, capsys):
    monkeypatch.setattr(election, "on_tick", raise_key_error)

    code = runner.main(["--seeds", "3", "--from", "11", "--jobs", "1"])

    output = capsys.readouterr().out
    assert code == 1
    assert output.endswith("replay: python -m kvorum.sim --seed 11\n")
    assert "S1 follower in term 0" in output


@pytest.mark.slow
def test_successful_run_prints_event_counts(capsys):
    code = runner.main(["--seeds", "2", "--jobs", "1"])

    output = capsys.readouterr().out
    assert code == 0
    assert "2 seeds passed" in output
    assert re.search(r"^ +[\d,]+ messages$", output, re.MULTILINE)


def test_time_limit_ends_the_run(capsys):
    code = runner.main(["--minutes", "0", "--jobs", "1"])

    assert code == 0
    assert "0 seeds passed" in capsys.readouterr().out


def test_trace_prints_every_event(capsys):
    code = runner.main(["--seed", "1", "--trace"])

    lines = capsys.readouterr().out.splitlines()
    assert code == 0
    assert "configuration Swarm(" in lines[0]
    assert any(re.fullmatch(r" +\d+\.\d{3}   S\d  is now SoftState\(.*\)", line) for line in lines)


@pytest.mark.slow
def test_same_seed_gives_the_same_transcript():
    """This must hold whatever PYTHONHASHSEED is."""
    assert len({transcript_digest(seed=5, hash_seed=item) for item in "017"}) == 1
    assert transcript_digest(seed=5, hash_seed="0") != transcript_digest(seed=6, hash_seed="0")


def test_every_kind_of_event_occurs_within_100_seeds():
    output = run_simulation("--seeds=100")
    stats = {name: int(number.replace(",", "")) for number, name in COUNT_LINE.findall(output)}

    missing = [name for name in EXPECTED_EVENTS if not stats.get(name)]
    assert missing == []


COUNT_LINE = re.compile(r"^ *([\d,]+) (.+)$", re.MULTILINE)
EXPECTED_EVENTS = [
    *("messages", "lost messages", "duplicated messages", "corrupted chunks"),
    *("leaders", "leaders removed", "transfers won", "conflicting entries"),
    *(
        "crashes",
        "log compactions",
        "snapshots installed",
        "snapshots refused",
        "snapshots abandoned",
    ),
    *("memberships", "promotions", "demotions", "joint memberships", "joint memberships left"),
    *("reads answered", "reads failed", "reads under a lease", "installs interrupted"),
    *("refused: too many pending requests", "refused: leadership transfer in progress"),
    *("refused: the learner has not caught up yet", "refused: not the leader"),
    *("refused: another membership change is not committed yet",),
    *(f"faults: {kind}" for kind in ("crash", "crash_all", "pause", "partition", "clock")),
    *(f"faults: {kind}" for kind in ("partition_link", "partition_one_way", "isolate_leader")),
    *(f"faults: {kind}" for kind in ("stall_disk", "abort_snapshot", "unreachable")),
]


def test_load_completes_an_interrupted_install():
    disk = SimulatedDisk(Snapshot(0, 0, TRIO))
    disk.entries.append(Entry(1, COMMAND, b"one"))

    disk.install(Snapshot(5, 3, TRIO), SimulatedState(5, 50))
    state = disk.load()

    assert state == PersistentState(HardState(3, 0, 5), Snapshot(5, 3, TRIO), (), 5)


def test_scheduled_crash_keeps_only_the_earlier_steps():
    one, two = (HeartbeatReply(0, 1, target, 1, 1) for target in (2, 3))
    ready = Ready(
        None,
        messages=(one, two),
        write=Write(1, HardState(1, 1, 0), None, None, 1, (), ()),
        chunks_received=(InstallSnapshot(0, 1, 2, 1, 7, 1, TRIO, 0, b"", done=True),),
        chunks_to_send=(),
        committed=CommittedEntries(1, (Entry(1, COMMAND, b"one"),)),
        reads=(ReadState(1, 1),),
    )

    prefixes = [partial_ready.first_steps(ready, count) for count in range(7)]

    assert [partial_ready.count_steps(item) for item in prefixes] == list(range(7))
    assert prefixes[1].messages == (one,)
    assert prefixes[3].write is ready.write
    assert prefixes[4].committed is None
    assert prefixes[6] == ready


def test_corrupt_snapshot_is_detected():
    data = machine.as_bytes(SimulatedState(7, 70), padding=5)

    assert machine.from_bytes(data) == SimulatedState(7, 70)
    assert machine.from_bytes(data[:-1] + b"!") is None


def test_pinned_snapshots_are_chunked_and_evicted():
    outgoing = SnapshotTransfers()
    request = InstallSnapshot(0, 1, 2, 1, 7, 1, TRIO, 0, b"", done=False)
    outgoing.pin(SimulatedState(7, 70), 0)
    size = len(machine.as_bytes(SimulatedState(7, 70), 0))

    first = outgoing.read_chunk(request, size - 1)
    last = outgoing.read_chunk(request._replace(offset=size - 1), size)

    assert first is not None and last is not None
    assert (len(first.data), first.done, len(last.data), last.done) == (
        size - 1,
        False,
        1,
        True,
    )
    for index in range(20, 24):
        outgoing.pin(SimulatedState(index, 0), 0)
    assert outgoing.read_chunk(request, size) is None


def test_healing_removes_all_faults():
    faulty = [draw(Random(seed)) for seed in range(50)]

    healed = [without_faults(swarm) for swarm in faulty]

    assert not any(item.loss or item.duplicate or item.corrupt or item.faults for item in healed)
    assert [item.config for item in healed] == [item.config for item in faulty]


def test_every_seed_draws_a_valid_config():
    """With lease reads, the clock drift must also stay within the lease's bound."""
    for seed in range(200):
        swarm = draw(Random(seed))
        swarm.config.check()
        fastest, slowest = 100 + swarm.clock_percent, 100 - swarm.clock_percent
        within = fastest * 100 <= slowest * (100 + swarm.config.lease_drift_percent)
        assert within or not swarm.config.lease_reads


@pytest.mark.parametrize(
    ("detail", "expected"),
    [
        (None, ""),
        (b"abc", "3B"),
        (Change(Action.REMOVE, 3), "Change(action=Action.REMOVE server=3)"),
        (Membership((1, 2), (1,), removed=(4,)), "(v[1, 2] o[1] x[4])"),
        (
            HeartbeatReply(9, 1, 2, 3, 4),
            "HeartbeatReply(group=9 source=1 target=2 term=3 read_round=4)",
        ),
        ([Entry(5, COMMAND, b"")], "[@5]"),
    ],
)
def test_transcript_formats_values_compactly(detail, expected):
    assert describe(detail) == expected


def raise_key_error(_):
    raise KeyError(1)


def first_failure():
    """Return the report of the first seed that fails."""
    for seed in range(20):
        outcome = runner.run_seed(seed, Transcript())
        if outcome.failure:
            return outcome.failure
    return ""


def test_same_seed_gives_the_same_configuration():
    one, other = (Simulation(3, Transcript()) for _ in range(2))

    assert one.swarm == other.swarm
    assert one.cluster.disks.keys() == other.cluster.disks.keys()
