"""Measuring a process's resource usage."""

import os
import resource

import pytest

from kvorum.actors.node.resources import measure
from kvorum.platforms.descriptors import has_descriptors_for_clients
from tests.support.needs import HAS_PROC


@pytest.fixture
def data(tmp_path):
    """An empty node directory."""
    for name in ("log", "state"):
        (tmp_path / name).mkdir()
    return tmp_path


def test_disk_usage_ignores_holes_in_sparse_files(data):
    before = dict(measure(data, 1_766_000_000))
    with (data / "log" / "data.mdb").open("wb") as file:
        file.write(bytes(100_000))
        file.truncate(10_000_000_000)
        file.flush()
        after = dict(measure(data, 1_766_000_000))

    assert 100_000 <= after["disk_bytes"] - before["disk_bytes"] < 1_000_000
    assert after["disk_free_bytes"] <= after["disk_size_bytes"]
    assert after["open_files"] == before["open_files"] + 1


def test_disk_usage_includes_the_peers_of_sharded_spaces(data):
    before = dict(measure(data, 0))["disk_bytes"]
    for name in ("1-65537", "2-131073.damaged"):
        (data / "regions" / name).mkdir(parents=True)
        (data / "regions" / name / "data.mdb").write_bytes(os.urandom(100_000))
    (data / "regions" / "3-196609").mkdir()  # it is being created

    assert dict(measure(data, 0))["disk_bytes"] - before >= 200_000


def test_memory_is_reported_in_bytes(data):
    # The last fallback reports the peak so far, which need not grow.
    before = dict(measure(data, 0))["memory_bytes"] if HAS_PROC else 0
    held = b"x" * 50_000_000

    assert dict(measure(data, 0))["memory_bytes"] - before > 0.9 * len(held)


def test_measuring_without_free_descriptors_returns_nothing(data):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    taken = os.open(os.devnull, os.O_RDONLY)
    os.close(taken)
    resource.setrlimit(resource.RLIMIT_NOFILE, (taken, limits[1]))
    try:
        assert measure(data, 0) == ()
        assert not has_descriptors_for_clients()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
