"""The exit codes of a node that fails to start."""

import sys

import pytest

from kvorum.actors import node
from kvorum.actors.net.keys import make_key
from kvorum.actors.node import run
from kvorum.actors.process import FAILED, REFUSED
from kvorum.config import load
from kvorum.storage.errors import OutOfSpace, StorageUnusable


@pytest.fixture(autouse=True)
def switch_interval():
    """Restore the GIL switch interval, which a node changes."""
    before = sys.getswitchinterval()
    yield
    sys.setswitchinterval(before)


@pytest.mark.parametrize(
    ("error", "code", "logged"),
    [
        (OutOfSpace("no space to replay the log"), FAILED, "disk full reason=no space"),
        (StorageUnusable("wrong owner"), REFUSED, "refused reason=wrong owner"),
    ],
)
def test_a_full_disk_exits_as_failed_and_unusable_storage_as_refused(
    error, code, logged, monkeypatch, tmp_path, capsys
):
    """The supervisor restarts a node that failed, but not one that refused to start."""

    def fail(*_: object):
        raise error

    monkeypatch.setattr(node, "lock_node", fail)
    make_key(tmp_path)

    assert run(load(None), "node1", tmp_path) == code
    assert logged in capsys.readouterr().err
