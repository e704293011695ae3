"""The send window and its backoff."""

from random import Random

from kvorum.kv.clerk.flow_control import WINDOW_MAX, FlowControl
from kvorum.messages.errors import ErrorCode


def test_the_window_stays_within_its_bounds_and_reaches_the_maximum():
    flow_control, random = FlowControl(Random(1)), Random(2)
    for _ in range(200):
        random.choice((flow_control.on_result, flow_control.on_result, flow_control.shrink))()
        assert 1 <= flow_control.window <= WINDOW_MAX

    for _ in range(WINDOW_MAX.bit_length()):
        flow_control.on_result()
    assert flow_control.window == WINDOW_MAX


def test_a_large_write_backs_off_longer():
    """Regression: hundreds of clients resent refused 1 MiB writes five times a second."""
    small, large = FlowControl(Random(1)), FlowControl(Random(1))
    small.back_off(0.0, ErrorCode.OVERLOADED, 1_000)
    large.back_off(0.0, ErrorCode.OVERLOADED, 2**20)
    assert 0 < 8 * small.not_before < large.not_before
