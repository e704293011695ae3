"""Measures clusters that have more data than memory.

`compare` reads and writes random keys on three nodes of Kvorum, and then of etcd. `lifecycle` loads
a sharded space on four nodes, reads it, adds a node, replaces one, and restores a backup. It fails
if a node exits or a key is lost.

The data is in $TMPDIR, so point that at the disk to measure. Limiting memory needs root.
"""

import argparse

from ..machine import describe_machine
from .compare import compare
from .data import Dataset
from .lifecycle import run_lifecycle

DEFAULT_KEYS = {"compare": 1_500_000, "lifecycle": 5_000_000}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.capacity", description=__doc__)
    parser.add_argument("scenario", nargs="?", choices=DEFAULT_KEYS, default="compare")
    parser.add_argument("--keys", type=int, help="default: 1,500,000, or 5,000,000 for lifecycle")
    parser.add_argument("--value-bytes", type=int, default=1_000)
    parser.add_argument("--memory-mib", type=int, default=512, help="per node; 0 for no limit")
    parser.add_argument("--seconds", type=float, default=15, help="the duration of each load")
    parser.add_argument("--without-etcd", action="store_true")
    arguments = parser.parse_args()
    data = Dataset(arguments.keys or DEFAULT_KEYS[arguments.scenario], arguments.value_bytes)
    memory_bytes = arguments.memory_mib * 2**20
    print(*describe_machine(), sep="\n")
    if arguments.scenario == "compare":
        compare(data, memory_bytes, arguments.seconds, with_etcd=not arguments.without_etcd)
    else:
        run_lifecycle(data, memory_bytes, arguments.seconds)


if __name__ == "__main__":
    main()
