"""Compares the time and memory that backups and restores take in a bucket and in a directory.

    python -m kvorum.bench.backups s3://BUCKET/PATH [--keys N]

The credentials come from the provider's variables. The backups are deleted afterwards.
"""

import argparse
import os
import secrets
import subprocess
import sys
import tempfile
import time
from typing import NamedTuple

from .. import Cluster
from ..backup.location import open_location

BATCH_KEYS = 1_000
VALUE_BYTES = 100
TIMEOUT_S = 60.0

MAXRSS_UNIT_BYTES = 1 if sys.platform == "darwin" else 1024


class Cost(NamedTuple):
    """A command's duration and its peak resident memory."""

    seconds: float
    memory_bytes: int

    def __str__(self) -> str:
        return f"{self.seconds:.1f} s, {self.memory_bytes / 1e6:.0f} MB"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url")
    parser.add_argument("--keys", type=int, default=1_000_000)
    arguments = parser.parse_args()
    bucket = open_location(f"{arguments.url.rstrip('/')}/bench-{secrets.token_hex(4)}")
    bucket.sizes()  # fail early if it is unusable
    print("| Command | Directory | Bucket | Ratio |\n|---|---|---|---|")
    try:
        with tempfile.TemporaryDirectory() as directory:
            locations = directory, str(bucket)
            with Cluster() as cluster:
                _fill(cluster, arguments.keys)
                _measure("run", directory, cluster)  # warm the nodes' caches
                _print_row("run", *(_measure("run", each, cluster) for each in locations))
            _print_row("restore", *map(_measure_restore, locations))
    finally:
        for name in bucket.sizes():
            bucket.delete(name)


def _fill(cluster: Cluster, keys: int) -> None:
    """Write random values, so that compression does not shrink the upload."""
    with cluster.clerk(TIMEOUT_S) as clerk:
        for start in range(0, keys, BATCH_KEYS):
            numbers = range(start, min(keys, start + BATCH_KEYS))
            clerk.put_many({f"key/{number:09}": os.urandom(VALUE_BYTES) for number in numbers})


def _measure_restore(location: str) -> Cost:
    with Cluster() as cluster:
        return _measure("restore", location, cluster)


def _measure(action: str, location: str, cluster: Cluster) -> Cost:
    command = [sys.executable, "-m", "kvorum.launcher", "backup", action, location]
    command += ["--endpoints", ",".join(cluster.endpoints)]
    started = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:  # noqa: S603 - our own
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"`kvorum backup {action} {location}` failed")
    return Cost(time.monotonic() - started, usage.ru_maxrss * MAXRSS_UNIT_BYTES)


def _print_row(action: str, directory: Cost, bucket: Cost) -> None:
    print(
        f"| backup {action} | {directory} | {bucket} | {bucket.seconds / directory.seconds:.2f} |"
    )


if __name__ == "__main__":
    main()
