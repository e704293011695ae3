"""A short run of `python -m tests.cluster.stress.hostile`."""

import pytest

from tests.cluster.stress import hostile

pytestmark = pytest.mark.exhaustive


def test_hostile_frames_do_not_disrupt_the_cluster():
    assert hostile.run(frames=3_000, seed=1, allow_elections=True) == []
