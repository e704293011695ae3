"""actors/host/resources.py: what a process uses."""

import os
import resource

import pytest

from kvorum.actors.host import resources
from kvorum.actors.host.resources import measure


@pytest.fixture
def data(tmp_path):
    """A node's directory."""
    for name in ("log", "state"):
        (tmp_path / name).mkdir()
    return tmp_path


def test_a_file_counts_what_it_takes_on_the_disk(data):
    """LMDB's files have holes, and would count as much larger than they are."""
    before = dict(measure(data, 1_766_000_000))
    with (data / "log" / "data.mdb").open("wb") as file:
        file.write(bytes(100_000))
        file.truncate(10_000_000_000)
        file.flush()
        after = dict(measure(data, 1_766_000_000))

    assert 100_000 <= after["disk_bytes"] - before["disk_bytes"] < 1_000_000
    assert after["disk_free_bytes"] <= after["disk_size_bytes"]
    assert after["open_files"] == before["open_files"] + 1


def test_memory_is_what_the_process_holds(data):
    """In bytes, not in pages."""
    before = dict(measure(data, 0))["memory_bytes"]
    held = b"x" * 50_000_000

    assert dict(measure(data, 0))["memory_bytes"] - before > 0.9 * len(held)


def test_without_a_descriptor_nothing_is_told(data):
    """Strangers may have taken them all: a node that is asked how it is must not end for that."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    taken = os.open(os.devnull, os.O_RDONLY)
    os.close(taken)
    resource.setrlimit(resource.RLIMIT_NOFILE, (taken, limits[1]))
    try:
        assert measure(data, 0) == ()
        assert not resources.has_descriptors_for_clients()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
