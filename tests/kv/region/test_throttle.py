"""A leader slows its region's writers to the limit that a replica asks for."""

import pytest

from kvorum.kv.region.throttle import LIMIT_MS, WAIT_MS_MAX, Throttle

COST = 100_000


def batches_in_ten_seconds(*limits: int, stored_bytes=0):
    throttle, count = Throttle(), 0
    for now_ms in range(10_000):
        for peer, limit in enumerate(limits):
            throttle.limit(peer, limit, now_ms)
        if not throttle.wait_ms(now_ms):
            throttle.on_proposed(COST, now_ms)
            throttle.on_applied(COST, stored_bytes)
            count += 1
    return count


def test_the_lowest_limit_applies():
    assert batches_in_ten_seconds(50 * COST, 10 * COST, 20 * COST) == pytest.approx(100, abs=1)


def test_a_write_is_charged_for_what_it_stores():
    assert batches_in_ten_seconds(10 * COST, stored_bytes=2 * COST) == pytest.approx(50, abs=1)


def test_no_limit_stops_the_writes():
    assert batches_in_ten_seconds(0) == pytest.approx(10_000 / WAIT_MS_MAX, abs=1)


def test_a_limit_ends_unless_it_is_repeated():
    throttle = Throttle()
    throttle.limit(1, 1, 0)
    throttle.on_proposed(COST, LIMIT_MS - 1)

    assert throttle.wait_ms(LIMIT_MS - 1) > 0
    assert throttle.wait_ms(LIMIT_MS) == 0 and not throttle.is_active


def test_batches_that_had_to_be_let_through_leave_no_debt():
    throttle = Throttle()
    for now_ms in range(0, 60_000, WAIT_MS_MAX):
        throttle.limit(1, COST, now_ms)
        assert throttle.wait_ms(now_ms) == 0
        throttle.on_proposed(10 * COST, now_ms)

    assert throttle.wait_ms(60_000) == 0
    throttle.on_proposed(COST // 100, 60_000)
    assert throttle.wait_ms(60_000) == 10
