"""A node that delays each disk write by the number of seconds in the file DATA/slow, if any.

python -m tests.cluster.harness.slow_node NAME CONFIG DATA
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import lmdb

from kvorum.config import load
from kvorum.storage.lmdb_env import Disk
from tests.cluster.harness.one_node import run
from tests.support.waiting import pause


def slow_down_on_command(file: Path) -> None:
    """Patch `Disk` so that each transaction pauses for the number of seconds in `file`, if any."""
    transaction = Disk.transaction

    @contextmanager
    def slow(self: Disk, *, can_redo: bool = False) -> Iterator[lmdb.Transaction[bytes]]:
        with transaction(self, can_redo=can_redo) as txn:
            yield txn
            if file.exists():
                pause(float(file.read_text()))

    setattr(Disk, "transaction", slow)  # noqa: B010 - mypy rejects assigning to a method


if __name__ == "__main__":
    node, config, data = sys.argv[1:]
    slow_down_on_command(Path(data) / "slow")
    sys.exit(run(load(Path(config)), node, Path(data)))
