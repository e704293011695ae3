"""actors/node.py: the exit codes of a start that fails."""

import sys

import pytest

from kvorum.actors import node
from kvorum.actors.net.keys import make_key
from kvorum.actors.node import FAILED, REFUSED, run
from kvorum.config import load
from kvorum.storage.errors import OutOfSpace, StorageUnusable


@pytest.fixture(autouse=True)
def switch_interval():
    """Restore the interval, which a node sets for its process."""
    before = sys.getswitchinterval()
    yield
    sys.setswitchinterval(before)


@pytest.mark.parametrize(
    ("error", "code", "word"),
    [
        (OutOfSpace("no space for what was lost"), FAILED, "disk full reason=no space"),
        (StorageUnusable("it is another's"), REFUSED, "refused reason=it is another's"),
    ],
)
def test_only_a_full_disk_is_a_reason_to_retry(error, code, word, monkeypatch, tmp_path, capsys):
    """O1: the supervisor restarts a node that failed, and not one that refused."""

    def fail(*_: object):
        raise error

    monkeypatch.setattr(node, "open_node", fail)
    make_key(tmp_path)

    assert run(load(None), "node1", tmp_path) == code
    assert word in capsys.readouterr().err
