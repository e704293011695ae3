"""Times a load, a backup, the replacement of a node and a restore, on Kvorum and then on etcd.

The data is in $TMPDIR, so point that at the disk to measure.
"""

if not __package__:  # run by its path, so that the imports below would fail
    raise SystemExit("run this as `python -m kvorum.bench.bulk`, after `make env`")

import argparse
import asyncio
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from subprocess import CalledProcessError
from tempfile import TemporaryDirectory

from ..support.machine import describe_machine, git_commit
from .data import Dataset
from .systems import LargeEtcd, LargeKvorum, LargeSystem, fill, wipe_follower


def main() -> None:
    """Run the steps on each system."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.bulk", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="default: %(default)s")
    parser.add_argument("--without-etcd", action="store_true")
    arguments = parser.parse_args()
    kinds: list[type[LargeSystem]] = [LargeKvorum]
    if not arguments.without_etcd:
        if hint := LargeEtcd.install_hint():
            sys.exit(f"{hint}; or pass --without-etcd")
        kinds.append(LargeEtcd)
    data = Dataset(arguments.keys, value_bytes=256)
    print(f"Kvorum {git_commit()}; {data.keys:,} values of {data.value_bytes:,} bytes")
    print(*describe_machine(), sep="\n")
    try:
        for kind in kinds:
            _time_steps(kind, data)
    except CalledProcessError as error:
        sys.exit(f"{error}\n{error.stderr}")


def _time_steps(kind: type[LargeSystem], data: Dataset) -> None:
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


if __name__ == "__main__":
    main()
