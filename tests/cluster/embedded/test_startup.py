"""What `kvorum.open` checks before it starts a node. No process is started here."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

import kvorum
from kvorum.cluster.embedded import directory, joining, startup
from kvorum.cluster.embedded.attachment import Attachment
from kvorum.cluster.files.data_directory import is_same_file
from kvorum.cluster.operations.rotation import advance_unchecked
from kvorum.host.markers import FIRST_START
from kvorum.net.keys import export_key, make_key, read_key
from tests.support.ports import reserve_base_port


@pytest.fixture(autouse=True)
def start(monkeypatch):
    start = Mock(return_value="")
    monkeypatch.setattr(startup, "start_daemon", start)
    return start


@pytest.fixture
def data(tmp_path):
    """The directory of a stopped single node."""
    data = tmp_path / "data"
    (data / "node1" / "log").mkdir(parents=True)
    directory.create(data)
    directory.set_address(data, directory.node_at(f"127.0.0.1:{reserve_base_port() + 1}"))
    FIRST_START.remove(data)
    return data


def address(data: Path) -> str:
    return startup.load(data).config.nodes[0].client


def test_a_key_that_another_user_has_planted_is_refused(tmp_path, monkeypatch):
    FIRST_START.create(tmp_path)
    make_key(tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(kvorum.DirectoryUnwritable, match="belongs to user"):
        kvorum.open(tmp_path)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"], ids=["same address", "new address"])
def test_a_copy_from_before_the_cluster_grew_is_refused(data, monkeypatch, start, host):
    status = Mock(node=2, leader=0, members=[("voter", 2), ("voter", 3)])
    other = Mock(endpoint="h2:7101", report=Mock(status=status))
    monkeypatch.setattr(joining, "identify", lambda *_: [other])
    here, key = address(data).replace("127.0.0.1", host), export_key(read_key(data))
    with pytest.raises(kvorum.ForeignDirectory, match="a copy"):
        kvorum.open(data, address=here, join="h2", key=key)
    start.assert_not_called()

    status.members = [("voter", 1), ("learner", 2)]
    for status.leader in (0, 1):  # a learner that joined just before this node crashed
        kvorum.open(data, address=here, join="h2", key=key).close()


@pytest.mark.usefixtures("start")
def test_the_old_key_opens_a_directory_until_it_is_retired(data):
    old = export_key(read_key(data))
    introduced = export_key(advance_unchecked(data))
    advance_unchecked(data)
    kvorum.open(data, key=old).close()

    advance_unchecked(data)

    kvorum.open(data, key=introduced).close()
    with pytest.raises(kvorum.WrongKey, match="rotation"):
        kvorum.open(data, key=old)


def test_a_worker_that_dropped_its_privileges_sees_the_lock_as_gone(data):
    unreadable = Mock(stat=Mock(side_effect=PermissionError))
    assert not is_same_file(unreadable, data.stat())


@pytest.mark.parametrize(
    "argument",
    [
        "kvorum://app:secret@h1",
        Path("kvorum://app:secret@h1"),
        "app:secret@h1",
        "h1:7101",
        "h1, h2",
        "[::1]:7101",
        "10.0.0.1",
        ["h1:7101"],
        ":memory:",
    ],
)
def test_what_is_not_a_directory_is_refused(argument, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ValueError, match=r"kvorum\.(Clerk|Cluster)") as raised:
        kvorum.open(argument)
    assert "secret" not in str(raised.value) and not any(tmp_path.iterdir())


def test_a_directory_may_be_named_like_an_address(data, monkeypatch, start):
    monkeypatch.chdir(data.parent)
    data.rename("h1:7101")
    kvorum.open("./h1:7101").close()
    start.assert_called()


@pytest.mark.parametrize("argument", ["data", "./data", Path("data"), "./new"])
def test_a_clerk_for_a_directory_points_to_open(data, monkeypatch, argument):
    monkeypatch.chdir(data.parent)
    with pytest.raises(kvorum.ConfigError, match=r"kvorum\.open"):
        kvorum.Clerk(argument)


def test_detaching_leaves_a_descriptor_alone_that_a_daemon_has_reused(data, tmp_path, monkeypatch):
    monkeypatch.setattr(Attachment, "watch", Mock())  # it would replace the lock
    attachment = Attachment(data)
    with (tmp_path / "own").open("w") as file:
        reused = os.dup2(file.fileno(), attachment._lock._descriptor)
        attachment.close()
        assert os.path.sameopenfile(reused, file.fileno())
    os.close(reused)
