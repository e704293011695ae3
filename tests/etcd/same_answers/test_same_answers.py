"""The same calls to a real etcd and to a gateway of Kvorum have the same answers."""

import os

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as some

from tests.etcd.same_answers.plays import WatchLoop, assert_same, said
from tests.etcd.same_answers.requests import CALLS, CHANGES, WATCH

EXAMPLES = int(os.environ.get("SAME_ANSWERS", "150"))

repeated = settings(
    max_examples=EXAMPLES,
    suppress_health_check=[
        HealthCheck.function_scoped_fixture,
        HealthCheck.too_slow,
        HealthCheck.filter_too_much,
        HealthCheck.data_too_large,
    ],
)


@repeated
@given(some.lists(CALLS, min_size=1, max_size=12))
def test_calls_have_the_answers_of_etcd(pair, steps):
    """Keys, transactions, compactions and leases."""
    assert_same(said(pair.kvorum, steps), said(pair.etcd, steps))


@repeated
@given(some.lists(some.one_of(CHANGES, WATCH), min_size=1, max_size=12))
def test_watches_tell_what_those_of_etcd_tell(pair, steps):
    """Each watch has the same events in the same order."""
    both = [WatchLoop(connection) for connection in pair]
    for one in both:
        one.play(steps)
    etcd, kvorum = both
    for _ in range(100):
        if etcd.told() == kvorum.told():
            break
        for one in both:
            one.call.until(lambda: False, 0.1)
    assert kvorum.told() == etcd.told()
