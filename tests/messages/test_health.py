"""The conversion of a node's counters to its health."""

import pytest

import kvorum
from kvorum import __version__
from kvorum.messages.gateway_health import GatewayHealth, GatewayState
from kvorum.messages.health import NOT_REPORTED, health_of
from tests.support.waiting import DEADLINE_S, until


def test_a_missing_counter_differs_from_zero():
    health = health_of({"disk_hung": 0, "backup_time_s": 0})

    assert health.is_reported
    assert health.disk.is_hung is False
    assert health.backup_time_s == 0
    assert health.disk.is_full is None
    assert health.internal_errors is None


def test_the_counters_of_a_later_version_are_ignored():
    names = ["later", "syncs_ns_max"]

    assert health_of(dict.fromkeys(names, 1)) == NOT_REPORTED


@pytest.mark.slow
def test_a_real_node_reports_the_counters_that_its_health_is_read_from():
    """Catches a counter that was renamed or misspelled on only one side."""
    gateway = dict(GatewayHealth(GatewayState.SERVING, certificate_expiry_s=1).counters())
    with kvorum.Cluster(1) as cluster, cluster.clerk(DEADLINE_S) as clerk:

        def read():
            return health_of(clerk.admin.counters(1, timeout=DEADLINE_S) | gateway)

        clerk.create_space("orders", sharded=True)
        until(lambda: read().regions.stores_reporting)
        health = read()

    records = [health, *(value for value in health if hasattr(value, "_asdict"))]
    missing = {name for each in records for name, value in each._asdict().items() if value is None}
    # These need a resync or several hosts.
    assert missing == {"is_superseded", "exposed", "always_exposed"}
    assert health.version == __version__
    assert sum(health.disk.syncs_by_bucket.values()) == health.disk.syncs
