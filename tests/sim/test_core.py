"""The simulated world notices a broken core, replays a seed exactly, and has all faults."""

import os
import re
import subprocess
import sys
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
from kvorum.sim import __main__ as simulate
from kvorum.sim.core import fuse, machine
from kvorum.sim.core.disk import SimulatedDisk
from kvorum.sim.core.machine import SimulatedState
from kvorum.sim.core.simulation import World
from kvorum.sim.core.snapshots import SentSnapshots
from kvorum.sim.swarm import calmed, draw
from kvorum.sim.transcript import Transcript, describe
from tests import ROOT

TRIO = Membership((1, 2, 3))


def test_a_world_notices_commits_without_a_majority(monkeypatch):
    """A core that commits entries of a single server fails within a few worlds."""
    monkeypatch.setattr(membership, "quorum_index", lambda raft: max(match_indexes(raft).values()))

    assert "not durable on a majority" in first_failure()


def test_a_world_notices_that_no_leader_is_elected(monkeypatch):
    """Liveness: after all faults there must be a leader in time."""
    monkeypatch.setattr(election, "campaign", lambda _, **__: None)

    assert "liveness: no leader" in first_failure()


def test_a_world_notices_an_exception(monkeypatch):
    """Any exception of a core is a finding, not only its own assertions."""
    monkeypatch.setattr(election, "on_tick", raise_key_error)

    assert "breaks a law: KeyError(1)" in first_failure()


def test_a_failure_prints_how_to_replay_it(monkeypatch, capsys):
    """The output ends with servers, law, place and command; the exit code is one."""
    monkeypatch.setattr(election, "on_tick", raise_key_error)

    code = simulate.main(["--seeds", "3", "--from", "11", "--jobs", "1"])

    output = capsys.readouterr().out
    assert code == 1
    assert output.endswith("replay: python -m kvorum.sim --seed 11\n")
    assert "S1 follower in term 0" in output


def test_a_successful_run_prints_what_happened(capsys):
    """The exit code is zero, and the counts of all worlds are printed."""
    code = simulate.main(["--seeds", "2", "--jobs", "1"])

    output = capsys.readouterr().out
    assert code == 0
    assert "2 seeds held every law" in output
    assert re.search(r"^ +[\d,]+ messages$", output, re.MULTILINE)


def test_minutes_end_a_run(capsys):
    """No batch begins after the time is up."""
    code = simulate.main(["--minutes", "0", "--jobs", "1"])

    assert code == 0
    assert "0 seeds held every law" in capsys.readouterr().out


def test_a_trace_shows_every_event(capsys):
    """From the configuration to the last event."""
    code = simulate.main(["--seed", "1", "--trace"])

    lines = capsys.readouterr().out.splitlines()
    assert code == 0
    assert "the world is Swarm(" in lines[0]
    assert any(re.fullmatch(r" +\d+\.\d{3}   S\d  is now SoftState\(.*\)", line) for line in lines)


def test_a_seed_is_one_world():
    """The same seed gives the same transcript, whatever Python's hash seed is."""
    assert len({replayed(seed=5, hash_seed=each) for each in "017"}) == 1
    assert replayed(seed=5, hash_seed="0") != replayed(seed=6, hash_seed="0")


def test_all_faults_and_requests_happen():
    """Every event that the laws judge happens within a hundred worlds."""
    # A process of its own: coverage would make these worlds several times slower.
    output = simulated("--seeds=100")
    facts = {name: int(number.replace(",", "")) for number, name in FACT.findall(output)}

    missing = [name for name in WANTED if not facts.get(name)]
    assert missing == []


FACT = re.compile(r"^ *([\d,]+) (.+)$", re.MULTILINE)
WANTED = [
    *("messages", "lost messages", "repeated messages", "corrupted chunks"),
    *("leaders", "leaders that left office", "transfers won", "conflicting entries"),
    *("crashes", "logs cut", "snapshots installed", "snapshots refused", "snapshots given up"),
    *("memberships", "promotions", "demotions", "joint memberships", "joint memberships left"),
    *("reads answered", "reads given up", "reads under a lease", "installs cut off"),
    *("refused: too many pending requests", "refused: leadership transfer in progress"),
    *("refused: the learner has not caught up yet", "refused: not the leader"),
    *("refused: another membership change is not committed yet",),
    *(f"strikes: {kind}" for kind in ("crash", "crash_all", "pause", "partition", "clock")),
    *(f"strikes: {kind}" for kind in ("cut_link", "cut_one_way", "isolate_leader")),
    *(f"strikes: {kind}" for kind in ("stall_disk", "abort_snapshot", "unreachable")),
]


def test_a_crash_keeps_a_transaction_or_nothing():
    """A write is durable as a whole; a snapshot is installed in two steps, state and log."""
    disk = SimulatedDisk(Snapshot(0, 0, TRIO))
    disk.entries.append(Entry(1, COMMAND, b"one"))

    disk.install(Snapshot(5, 3, TRIO), SimulatedState(5, 50))
    found = disk.load()

    assert found == PersistentState(HardState(3, 0, 5), Snapshot(5, 3, TRIO), (), 5)


def test_a_planned_crash_keeps_the_first_duties():
    """Duties before the crash are done, the others are not."""
    one, two = (HeartbeatReply(0, 1, target, 1, 1) for target in (2, 3))
    duties = Ready(
        None,
        messages=(one, two),
        write=Write(1, HardState(1, 1, 0), None, None, 1, (), ()),
        chunks_received=(InstallSnapshot(0, 1, 2, 1, 7, 1, TRIO, 0, b"", done=True),),
        chunks_to_send=(),
        committed=CommittedEntries(1, (Entry(1, COMMAND, b"one"),)),
        reads=(ReadState(1, 1),),
    )

    cut = [fuse.first_of(duties, count) for count in range(7)]

    assert [fuse.count_of(each) for each in cut] == list(range(7))
    assert cut[1].messages == (one,)
    assert cut[3].write is duties.write
    assert cut[4].committed is None
    assert cut[6] == duties


def test_a_damaged_snapshot_is_noticed():
    """Its bytes restore the state, and one changed byte makes them invalid."""
    data = machine.as_bytes(SimulatedState(7, 70), padding=5)

    assert machine.from_bytes(data) == SimulatedState(7, 70)
    assert machine.from_bytes(data[:-1] + b"!") is None


def test_all_chunks_of_a_snapshot_are_of_one_state():
    """The last chunk says that it is the last, and old snapshots are dropped."""
    outgoing = SentSnapshots()
    wanted = InstallSnapshot(0, 1, 2, 1, 7, 1, TRIO, 0, b"", done=False)
    outgoing.pin(SimulatedState(7, 70), 0)
    size = len(machine.as_bytes(SimulatedState(7, 70), 0))

    first = outgoing.filled(wanted, size - 1)
    last = outgoing.filled(wanted._replace(offset=size - 1), size)

    assert first is not None and last is not None
    assert (len(first.data), first.done, len(last.data), last.done) == (size - 1, False, 1, True)
    for index in range(20, 24):
        outgoing.pin(SimulatedState(index, 0), 0)
    assert outgoing.filled(wanted, size) is None


def test_a_calm_world_has_no_faults():
    """Healing ends all faults that were drawn."""
    hurt = [draw(Random(seed)) for seed in range(50)]

    calm = [calmed(swarm) for swarm in hurt]

    assert not any(each.loss or each.duplicate or each.corrupt or each.strikes for each in calm)
    assert [each.config for each in calm] == [each.config for each in hurt]


def test_every_seed_draws_a_legal_config():
    """Config.check() holds for every seed, and clocks stay within the bound of leases."""
    for seed in range(200):
        swarm = draw(Random(seed))
        swarm.config.check()
        fastest, slowest = 100 + swarm.clock_percent, 100 - swarm.clock_percent
        within = fastest * 100 <= slowest * (100 + swarm.config.lease_drift_percent)
        assert within or not swarm.config.lease_reads


@pytest.mark.parametrize(
    ("detail", "words"),
    [
        (None, ""),
        (b"abc", "3B"),
        (Change(Action.REMOVE, 3), "Change(action=Action.REMOVE server=3)"),
        (Membership((1, 2), (1,), removed=(4,)), "(v[1, 2] o[1] x[4])"),
        (HeartbeatReply(9, 1, 2, 3, 4), "HeartbeatReply(source=1 target=2 term=3 read_round=4)"),
        ([Entry(5, COMMAND, b"")], "[@5]"),
    ],
)
def test_a_transcript_shows_values_briefly(detail, words):
    """Entries are shown by their term, bytes by their number."""
    assert describe(detail) == words


def raise_key_error(_):
    """Behave like a core with an unexpected bug."""
    raise KeyError(1)


def first_failure():
    """The output of the first world that fails."""
    for seed in range(20):
        outcome = simulate.run_seed(seed, Transcript())
        if outcome.failure:
            return outcome.failure
    return ""


def replayed(seed, hash_seed):
    """The digest of one seed's transcript, from a process with this hash seed."""
    return simulated(f"--seed={seed}", hash_seed).split()[-1]


def simulated(argument, hash_seed="0"):
    """The output of the command line."""
    command = [sys.executable, "-m", "kvorum.sim", argument]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True
    )
    return done.stdout


def test_a_world_is_drawn_from_its_seed_alone():
    """Two worlds of one seed have the same configuration."""
    one, other = (World(3, Transcript()) for _ in range(2))

    assert one.swarm == other.swarm
    assert one.cluster.disks.keys() == other.cluster.disks.keys()
