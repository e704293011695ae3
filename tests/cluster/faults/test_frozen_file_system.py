"""A frozen file system blocks writes to mapped files too, such as LMDB's lock file."""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum import Clerk
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, capture_output=True)


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[Path]:
    image = tmp_path / "image"
    volume = tmp_path / "volume"
    volume.mkdir()
    try:
        run("mkfs.ext4", image, "1G")
        run("mount", "-o", "loop", image, volume)
    except OSError, subprocess.CalledProcessError:
        pytest.skip("needs root, mkfs.ext4 and a loop device")
    yield volume
    run("umount", "--lazy", volume)
    image.unlink()


def test_a_node_reports_a_frozen_file_system_as_a_hung_disk(volume, make_cluster):
    cluster = make_cluster(3, start=False)
    cluster.data_directories[3] = volume
    shutil.copy(cluster.directory / "cluster.key", volume)
    cluster.start()
    cluster.leader()
    endpoint = cluster.nodes[3].endpoint
    with Clerk(cluster.endpoints()) as clerk:
        clerk.put("key", "before")
        cluster.caught_up()

        run("fsfreeze", "--freeze", volume)
        try:
            until(lambda: clerk.admin.counters(endpoint)["disk_hung"])
        finally:
            run("fsfreeze", "--unfreeze", volume)

        until(lambda: not clerk.admin.counters(endpoint)["disk_hung"])
        clerk.put("key", "after")
        cluster.caught_up()
