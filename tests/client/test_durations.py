"""Every duration may be a timedelta."""

import inspect
from datetime import timedelta

import pytest

import kvorum
from kvorum import op
from kvorum.jobs import Queue, Scheduler

SHORT = timedelta(milliseconds=10)
LONG = timedelta(seconds=30)


def test_parameters_that_take_seconds_also_take_a_timedelta():
    owners = kvorum.Admin, kvorum.Cluster, kvorum.Watch, op, Queue, Scheduler
    for owner in owners:
        for name, function in inspect.getmembers(owner, inspect.isfunction):
            for parameter in inspect.signature(function).parameters.values():
                takes_only_seconds = parameter.annotation in (float, float | None)
                assert name.startswith("_") or not takes_only_seconds, function


def test_waits_take_a_timedelta(cluster, clerk):
    queue = Queue(clerk, "empty")
    with pytest.raises(TimeoutError, match=r"within 0\.01 s"):
        queue.take(timeout=SHORT)
    with queue.work(print, background=True) as worker:
        assert not worker.wait(timeout=SHORT)
    with Scheduler(clerk) as scheduler:
        assert not scheduler.wait(timeout=SHORT)
        assert scheduler.stop(timeout=LONG)
    with clerk.watch("quiet", progress=SHORT) as watch:
        assert watch.poll(LONG).is_progress
    assert clerk.create_space("timed", sharded=True, timeout=LONG)
    assert clerk.admin.split_region("timed", "m", timeout=LONG)
    assert not clerk.drop_space("missing", timeout=LONG)
    assert cluster.leader(LONG) == "node1"
