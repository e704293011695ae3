"""Sends the same random requests to etcd and to a gateway, and compares the responses."""

import os
from contextlib import closing

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.etcd.differential.client import EtcdConnection
from tests.etcd.differential.requests import CALLS, WATCH, WATCHED_CHANGES, is_comparable
from tests.etcd.differential.scenarios import WatchRecorder, assert_same, transcript

pytestmark = pytest.mark.exhaustive

EXAMPLES = int(os.environ.get("DIFFERENTIAL_EXAMPLES", "75"))

many_examples = settings(
    max_examples=EXAMPLES,
    suppress_health_check=[
        HealthCheck.function_scoped_fixture,
        HealthCheck.too_slow,
        HealthCheck.filter_too_much,
        HealthCheck.data_too_large,
    ],
)


@many_examples
@given(st.lists(CALLS.filter(is_comparable), min_size=1, max_size=12))
def test_kv_and_lease_responses_match_etcd(pair, steps):
    assert_same(transcript(pair.kvorum, steps), transcript(pair.etcd, steps))


@many_examples
@given(st.lists(st.one_of(WATCHED_CHANGES, WATCH).filter(is_comparable), min_size=1, max_size=12))
def test_watch_events_match_etcd(etcd, gateway, steps):
    # Closing the connections ends the watches, which would slow down the later examples.
    with closing(EtcdConnection(etcd)) as theirs, closing(EtcdConnection(gateway)) as ours:
        compare_watches([WatchRecorder(theirs), WatchRecorder(ours)], steps)


def compare_watches(recorders, steps):
    for one in recorders:
        one.play(steps)
    etcd, kvorum = recorders
    for _ in range(100):
        if etcd.histories() == kvorum.histories():
            break
        for one in recorders:
            one.call.until(lambda: False, 0.1)
    assert kvorum.histories() == etcd.histories()
