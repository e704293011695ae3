"""Far too many clients: they wait, and nothing else happens."""

from tests.cluster.stress import overload

SECONDS, CLIENTS = 3.0, 3


def test_ten_times_as_many_clients_are_served_too():
    """A short run of `python -m tests.cluster.stress.overload`."""
    _, during, faults = overload.run(SECONDS, CLIENTS, may_elect=True)

    assert faults == []
    assert during.failed == 0
    assert during.waits_s
