"""Checks that the mutants still match the source and cover the core invariants."""

import pytest

from tests import ROOT
from tests.mutants.mutant import mutate
from tests.mutants.table import MUTANTS

REQUIRED_INVARIANTS = {
    *("durable vote", "durable log", "log matching", "monotonicity", "commit rule"),
    *("first commit", "stable leader", "one vote", "membership", "learners", "server IDs"),
    *("disruption", "disk stall", "transfer", "read IDs", "leases", "restart", "read index"),
    *("atomicity", "lease grace"),
    *("peer IDs", "generations", "seal", "exactly once", "split copy", "retirement", "write order"),
}


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutant_matches_the_source_exactly_once(mutant):
    source = (ROOT / mutant.file).read_text()

    assert mutate(mutant, source) != source


def test_every_core_invariant_has_a_mutant():
    """Without a mutant, nothing shows that an invariant's tests are able to fail."""
    assert {mutant.invariant for mutant in MUTANTS} >= REQUIRED_INVARIANTS


def test_mutant_names_are_unique():
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS)
