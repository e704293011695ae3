"""kv/client.session.py: how much a clerk asks at a time."""

from random import Random

from kvorum.kv.client.session import WINDOW_MAX, FlowControl
from kvorum.messages.errors import ErrorCode


def test_the_window_stays_within_its_bounds_and_comes_to_the_upper_one():
    """It is doubled and halved: only a power of two for a bound is met and not passed."""
    pace, random = FlowControl(Random(1)), Random(2)
    for _ in range(200):
        random.choice((pace.on_result, pace.on_result, pace.shrink))()
        assert 1 <= pace.window <= WINDOW_MAX

    for _ in range(WINDOW_MAX.bit_length()):
        pace.on_result()
    assert pace.window == WINDOW_MAX


def test_a_large_write_waits_longer_after_a_refusal():
    """Hundreds of clerks sent their refused megabytes five times a second."""
    small, large = FlowControl(Random(1)), FlowControl(Random(1))
    small.back_off(0.0, ErrorCode.OVERLOADED, 1_000)
    large.back_off(0.0, ErrorCode.OVERLOADED, 2**20)
    assert 0 < 8 * small.not_before < large.not_before
