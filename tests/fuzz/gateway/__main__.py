"""Sends random requests to every method of the etcd gateway, over gRPC and JSON.

    python -m tests.fuzz.gateway [--seconds 600] [--from SEED]

The requests are built from the protobuf descriptors. Some have boundary values or damaged bytes,
and must not cause a traceback. Others are sent at growing sizes, and their function calls and
memory must not grow much faster. Work inside one call of a C function is not counted.
"""

import argparse
import time
from itertools import count

from tests.fuzz.gateway.fuzzer import run_seed


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.gateway")
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--from", dest="first", type=int, default=0, metavar="SEED")
    arguments = parser.parse_args()
    deadline = time.monotonic() + arguments.seconds
    requests = 0
    for seed in count(arguments.first):
        requests += run_seed(seed).total()
        if time.monotonic() >= deadline:
            print(f"no failures in seeds {arguments.first} to {seed}, with {requests} requests")
            return


if __name__ == "__main__":
    main()
