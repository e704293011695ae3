"""Measures clusters that hold a lot of data.

`bulk` loads three nodes, backs them up, replaces one and restores the backup.
`lifecycle` loads a sharded space on four nodes with little memory, reads it, adds a node, replaces
one, and restores a backup. It fails if a node exits or a key is lost.

The data is in $TMPDIR, so point that at the disk to measure. Limiting memory needs root.
"""

import argparse
import sys
from subprocess import CalledProcessError

from tests.cluster.stress.capacity import run_lifecycle

from ..bulk.__main__ import time_bulk_work
from ..bulk.data import Dataset
from ..bulk.systems import LargeEtcd, LargeKvorum, LargeSystem
from ..support.machine import describe_machine
from ..support.systems.kvorum import CHECKOUT, git_commit

DATASETS = {
    "bulk": Dataset(keys=1_000_000, value_bytes=256),
    "lifecycle": Dataset(keys=5_000_000, value_bytes=1_000),
}


def main() -> None:
    arguments = _arguments()
    default = DATASETS[arguments.scenario]
    data = Dataset(arguments.keys or default.keys, arguments.value_bytes or default.value_bytes)
    memory_bytes = arguments.memory_mib * 2**20
    print(f"Kvorum {git_commit(CHECKOUT)}; {data.keys:,} values of {data.value_bytes:,} bytes")
    print(*describe_machine(), sep="\n")
    if arguments.scenario == "lifecycle":
        run_lifecycle(data, memory_bytes, arguments.seconds)
        return
    kinds: list[type[LargeSystem]] = [LargeKvorum]
    if not arguments.without_etcd:
        if hint := LargeEtcd.install_hint():
            sys.exit(f"{hint}; or pass --without-etcd")
        kinds.append(LargeEtcd)
    for kind in kinds:
        try:
            time_bulk_work(kind, data)
        except CalledProcessError as error:
            sys.exit(f"{error}\n{error.stderr}")


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.bulk", description=__doc__)
    parser.add_argument("scenario", nargs="?", choices=DATASETS, default="bulk")
    parser.add_argument("--keys", type=int, help="default: 1 to 5 million, by scenario")
    parser.add_argument("--value-bytes", type=int, help="default: 1,000, or 256 for `bulk`")
    help_text = "per node, or 0 for no limit; `bulk` has none"
    parser.add_argument("--memory-mib", type=int, default=512, help=help_text)
    parser.add_argument("--seconds", type=float, default=15, help="the duration of each load")
    parser.add_argument("--without-etcd", action="store_true")
    return parser.parse_args()


if __name__ == "__main__":
    main()
