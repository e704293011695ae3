"""`kvorum torture` catches bugs in the product. Each mutant's `catcher` is the run's options."""

import shutil

import pytest

from tests import ROOT
from tests.mutants.mutant import Mutant, apply_mutant, mutate
from tests.rules.packages import SHIPPED
from tests.torture.command import torture, torture_program

SEEDS = 5
"""Some bugs need a fault to strike at the right moment, so a mutant gets several short runs."""

CALM = "--faults none --minutes {minutes}"

FIRST_MINUTES = 0.04
"""Each further calm run is twice as long, because a busy machine completes few operations."""

MUTANTS = [
    Mutant(
        "retries-are-executed",
        "exactly-once",
        "kv/state/sessions.py",
        "        count = 0\n        for batch in session.results:\n",
        "        session.last_sequence, below = below - 1, session.last_sequence + 1\n"
        "        count = 0\n        for batch in session.results:\n",
        "A session forgets the writes whose results the client has not acknowledged.",
        "--workloads keys,transactions,ttls --faults no-quorum --rounds 1",
    ),
    Mutant(
        "deposed-leader-serves-reads",
        "fresh-reads",
        "raft/reads.py",
        "    elif lease and has_lease(raft):\n",
        "    elif _has_committed_in_term(raft):\n",
        "A leader serves reads without confirming that it still leads.",
        "--workloads keys,readers --faults depose --rounds 1",
    ),
    Mutant(
        "watch-skips-an-event",
        "watch-complete",
        "kv/commands/watch.py",
        "            rows += chunk.rows\n",
        "            rows += chunk.rows[1:] if len(chunk.rows) > 5 else chunk.rows\n",
        "A watch that has to catch up loses an event.",
        f"--workloads keys,watches {CALM}",
    ),
    Mutant(
        "only-the-last-compare-counts",
        "serializable",
        "kv/commands/transaction.py",
        "            if not succeeded:\n                break\n",
        "",
        "A transaction commits although one of the keys that it read has changed.",
        f"--workloads keys,transactions {CALM}",
    ),
    Mutant(
        "ttl-is-halved",
        "expiry",
        "kv/commands/command.py",
        "view.now_ms + ttl_ms,",
        "view.now_ms + ttl_ms // 2,",
        "Keys expire early.",
        f"--workloads ttls {CALM}",
    ),
    Mutant(
        "missing-key-passes-a-fence",
        "fencing",
        "kv/commands/transaction.py",
        "        if record is None and self.target == VALUE:\n            return False\n",
        "        if record is None and self.target in (VALUE, LEASE):\n"
        "            return self.target == LEASE\n",
        "A lock's former holder can still write.",
        f"--workloads locks {CALM}",
    ),
    Mutant(
        "transactions-ignore-locks",
        "atomicity",
        "kv/state/sharded/two_phase_commit.py",
        "if ahead := self._queue(transaction, account, footprint, now_ms):",
        "if ahead := 0:",
        "A read of all accounts sees half of a transfer.",
        f"--sharded --workloads transfers {CALM}",
    ),
]

each_mutant = pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)


@each_mutant
def test_mutant_matches_the_source(mutant):
    source = (ROOT / mutant.file).read_text()

    assert mutate(mutant, source) != source


@pytest.mark.exhaustive
@each_mutant
def test_torture_catches(mutant, tmp_path):
    tree = tmp_path / "tree"
    for package in SHIPPED:
        if (ROOT / package).is_dir():
            shutil.copytree(ROOT / package, tree / package)
    for module in ROOT.glob("*.py"):
        shutil.copy(module, tree)
    apply_mutant(mutant, tree)

    def run(seed):
        options = mutant.catcher.format(minutes=FIRST_MINUTES * 2**seed)
        return torture(tmp_path, f"{options} --seed {seed}", torture_program(tree))

    runs = map(run, range(SEEDS))

    assert any(code == 1 and mutant.invariant in result["violations"] for code, result in runs)
