"""Checks that the mutants still match the source."""

import pytest

from tests import ROOT
from tests.mutants.mutant import mutate
from tests.mutants.table import MUTANTS


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutant_matches_the_source_exactly_once(mutant):
    source = (ROOT / mutant.file).read_text()

    assert mutate(mutant, source) != source


def test_mutant_names_are_unique():
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS)
