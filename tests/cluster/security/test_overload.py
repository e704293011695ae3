"""A short run of `python -m tests.cluster.stress.overload`."""

import pytest

from tests.cluster.stress import overload

pytestmark = pytest.mark.exhaustive

SECONDS, CLIENTS = 3.0, 3


def test_ten_times_as_many_clients_are_all_served():
    _, during, faults = overload.run(SECONDS, CLIENTS, allow_elections=True)

    assert faults == []
    assert during.failed == 0
    assert during.latencies_s
