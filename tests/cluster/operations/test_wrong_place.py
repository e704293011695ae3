"""Destructive commands that are run in the wrong place destroy nothing."""

import os
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from kvorum.cluster.recovery.target import recovery_target
from tests.cluster.harness.deployment import Deployment

pytestmark = pytest.mark.slow

PLACES = ("running", "other", "foreign")

EXIT_CODES = {
    "wipe --yes --config config.yaml --data {place}": (2, 2, 2),
    "wipe --yes --data {mixed}": (2, 2, 0),
    "recover node1 --yes --data stopped --into {place}": (2, 2, 2),
    "recover node1 --yes --data stopped --into {unfinished}": (2, 2, 2),
    "recover node1 --yes --data {mixed} --nodes 1 --base-port {port}": (2, 2, 2),
    "member rebuild node1 --force --data {mixed}": (2, 2, 2),
    "key create --data {place}": (2, 2, 2),
    "key install stopped/cluster.key --data {place}": (2, 2, 2),
    "init --hosts 10.0.0.1 --output {place}": (2, 2, 2),
    "init --remove node1 --output {place}": (2, 2, 2),
}
"""Each command's exit code in each of the `PLACES`.

`mixed` has our cluster's key, and `unfinished` is the target of an interrupted recovery. In both,
node1 is the place's. `stopped` is a third cluster.
"""

FOREIGN_FILES = ("cluster.key", "launcher.log", "node1.log", "node1/log/a", "node1/photo.jpg")


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Iterator[Deployment]:
    """A cluster that runs without a supervisor, with the other directories beside it."""
    site = Deployment(tmp_path_factory.mktemp("site"))
    for name in ("other", "stopped"):
        with closing(Deployment(tmp_path_factory.mktemp(name))) as other:
            other.up(1)
        (other.directory / "data").rename(site.directory / name)
    write_foreign_files(site.directory / "foreign")
    site.configure(1, 2, 3, data_directory="running")
    site.run("key", "create")
    with site.unsupervised(["node1", "node2", "node3"]):
        site.run("bootstrap")
        yield site


def write_foreign_files(directory: Path) -> None:
    for name in FOREIGN_FILES:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text("not Kvorum's")


def contents(directory: Path) -> dict[Path, bytes]:
    """Return the files. Of those that a running node changes, only the names are compared."""
    return {
        path: b""
        if path.suffix in {".mdb", ".audit"} or path.name == "reserve"
        else path.read_bytes()
        for path in directory.rglob("*")
        if path.is_file()
    }


def interrupt_recovery(target: Path) -> None:
    with pytest.raises(KeyboardInterrupt), recovery_target(target, "node1"):
        raise KeyboardInterrupt


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("command", EXIT_CODES)
def test_a_command_in_the_wrong_place_destroys_nothing(site, command, place, tmp_path):
    directory = site.directory / place
    mixed = tmp_path / "mixed"
    unfinished = tmp_path / "unfinished"
    interrupt_recovery(unfinished)
    for copy in (mixed, unfinished):  # a hard link shares the running node's lock
        shutil.copytree(directory / "node1", copy / "node1", copy_function=os.link)
    shutil.copy(site.directory / "running/cluster.key", mixed)
    watched = (directory, mixed / "node1", unfinished / "node1")
    before = list(map(contents, watched))
    paths = {"place": directory, "mixed": mixed, "unfinished": unfinished}
    words = [word.format(port=site.base_port + 3, **paths) for word in command.split()]

    site.run(*words, code=EXIT_CODES[command][PLACES.index(place)])

    for path, files in zip(watched, before, strict=True):
        assert contents(path).items() >= files.items()


def test_wipe_deletes_a_stopped_node_that_no_config_lists_while_others_run(site, tmp_path):
    shutil.copytree(site.directory / "stopped/node1", tmp_path / "unlisted")
    shutil.copy(site.directory / "stopped/cluster.key", tmp_path)
    (tmp_path / "unlisted/notes.txt").touch()

    wipe = ("wipe", "--yes", "--data", str(tmp_path))
    assert "not of any configured node" in site.run(*wipe, "--config", "config.yaml", code=2)
    site.run(*wipe)

    assert list(contents(tmp_path)) == [tmp_path / "unlisted/notes.txt"]


def test_a_killed_recovery_into_a_volume_is_repeated_and_spares_other_files(site, tmp_path):
    volume = tmp_path / "volume"
    killed = tmp_path / "killed"
    (volume / "lost+found").mkdir(parents=True)
    with recovery_target(volume, "node2"):
        (volume / "node2/log").mkdir(parents=True)
        shutil.copytree(volume, killed)
    (killed / "notes.txt").touch()

    site.run("recover", "node1", "--yes", "--data", "stopped", "--into", str(killed))

    names = {path.name for path in killed.iterdir()}
    assert names >= {"lost+found", "notes.txt", "node1"}
    assert names.isdisjoint({"node2", "recovery.incomplete"})
