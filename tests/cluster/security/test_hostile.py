"""Strangers at every port of a cluster: nobody ends, is elected or grows, and clients go on."""

from tests.cluster.stress import hostile


def test_hostile_frames_harm_nobody():
    """O3, C5: a short run of `python -m tests.cluster.stress.hostile`; the seed tells its bytes."""
    assert hostile.run(frames=3_000, seed=1, may_elect=True) == []
