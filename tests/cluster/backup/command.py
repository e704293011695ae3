"""Runs `kvorum backup` in this process."""

from collections.abc import Callable
from pathlib import Path

import pytest

from kvorum.backup.file import BackupReader
from kvorum.backup.restore import restore_backup, restore_target
from kvorum.cli.kvorum import main as launcher
from kvorum.client import Clerk, Target
from kvorum.cluster.handle import OperationError
from tests.cluster.harness.cluster import Cluster
from tests.support.waiting import DEADLINE_S


def run(command: str, cluster: Cluster, directory: Path, *options: str) -> int:
    """Run a `kvorum backup` command and return its exit code."""
    selected = ["--config", str(cluster.config_file(1)), "--data", str(cluster.directory)]
    selected = [] if command in {"inspect", "verify"} else selected
    return launcher.main(["backup", command, str(directory / "backup"), *selected, *options])


def interrupt(command: list[str], *, before: str) -> None:
    """Run a command that fails when it reaches the function `before`."""

    def stop(*_args: object, **_options: object) -> None:
        raise OperationError("interrupted")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(before, stop)
        assert launcher.main(command) == 1


def interrupt_restore(cluster: Cluster, directory: Path, when: Callable[[int], bool]) -> None:
    """Begin a restore, and stop after the first block for whose number of keys `when` holds."""

    def on_progress(keys: int) -> None:
        if when(keys):
            raise InterruptedError

    with (directory / "backup").open("rb") as file:
        backup = BackupReader(file)
        target = restore_target(Target(cluster.endpoints()), backup)
        with Clerk(target, timeout=DEADLINE_S) as clerk, pytest.raises(InterruptedError):
            restore_backup(clerk, backup, on_progress)
