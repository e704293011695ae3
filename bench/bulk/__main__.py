"""Times the operations that move all of a cluster's data."""

import asyncio
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from .data import Dataset
from .systems import LargeSystem, fill, wipe_follower


def time_bulk_work(kind: type[LargeSystem], data: Dataset) -> None:
    """Print how long one system takes to load, back up, replace a node and restore."""
    with TemporaryDirectory(prefix="bench-backup-") as directory:
        backup = Path(directory) / "backup"
        with kind() as system:
            with _timed(kind.name, "load"):
                asyncio.run(fill(system, data))
            time.sleep(system.background_s)
            keys = system.count_keys()
            with _timed(kind.name, "back up"):
                system.back_up(backup)
            follower = wipe_follower(system)
            with _timed(kind.name, "replace a node"):
                system.rejoin(follower)
        with closing(kind()) as restored, _timed(kind.name, "restore"):
            restored.start_from_backup(backup)
            restored_keys = restored.count_keys()
        if restored_keys != keys:
            sys.exit(f"{kind.name} restored {restored_keys:,} of {keys:,} keys")
        print(f"{kind.name}: all keys were restored from {backup.stat().st_size / 1e6:,.0f} MB")


@contextmanager
def _timed(system: str, step: str) -> Iterator[None]:
    started = time.monotonic()
    yield
    print(f"{system}: {step}: {time.monotonic() - started:.1f} s", flush=True)
