"""A PySyncObj node that runs a load when it receives a JSON request on a local port."""

import json
import random
import socket
import sys
import threading
import time
from collections import Counter
from itertools import cycle
from typing import Any

from ..measurements import LoadResult, Measurement, summarize

Json = dict[str, Any]


def main() -> None:
    """Run a PySyncObj node, or send one request to a running node.

    The arguments are `PORT JOURNAL ADDRESS PEER...` to run a node, or `PORT JSON` for a request.
    """
    port, *others = sys.argv[1:]
    if len(others) == 1:
        print(json.dumps(send(int(port), json.loads(others[0]), timeout_s=600.0)))
    else:
        _serve(int(port), *others)


def send(port: int, request: Json, timeout_s: float = 2.0) -> Json:
    """Send a request to a node and return its response, or an empty dict on failure."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout_s) as connection:
            connection.sendall(json.dumps(request).encode() + b"\n")
            response: Json = json.loads(connection.makefile().readline())
            return response
    except (OSError, ValueError):
        return {}


def _serve(port: int, journal: str, address: str, *peers: str) -> None:
    from pysyncobj import SyncObj, SyncObjConf  # noqa: PLC0415 - only a node needs the library
    from pysyncobj.batteries import ReplDict  # noqa: PLC0415

    store = ReplDict()
    # Append batching waits for a timer, which makes closed-loop puts several times slower.
    config = SyncObjConf(appendEntriesUseBatch=False, journalFile=journal)
    group = SyncObj(address, list(peers), conf=config, consumers=[store])
    with socket.create_server(("127.0.0.1", port)) as server:
        while True:
            connection, _ = server.accept()
            with connection, connection.makefile("rw") as lines:
                request = json.loads(lines.readline())
                is_leader = str(group._getLeader()) == address  # noqa: SLF001 - no public API
                response = (
                    _run_load(store, request["load"])
                    if "load" in request
                    else {"is_leader": is_leader}
                )
                lines.write(json.dumps(response) + "\n")


def _run_load(store: Any, load: Json) -> LoadResult:  # noqa: ANN401 - the library has no types
    """Benchmark puts, with one put in flight per client, and return throughput and latency.

    Each put's completion callback, which runs on PySyncObj's thread, starts the next put.
    """
    names = [f"key/{number:09}" for number in range(load["keys"])]
    random.Random(0).shuffle(names)
    keys, value = cycle(names), "v" * load["value_bytes"]
    latencies: Counter[int] = Counter()
    finished = threading.Semaphore(0)
    failed = started = 0
    started_at = time.perf_counter()
    deadline = started_at + (load["seconds"] or float("inf"))

    def put() -> None:
        nonlocal started
        sent = time.perf_counter()
        if sent >= deadline or started == load["total"] > 0:
            finished.release()
            return
        started += 1
        store.set(next(keys), value, callback=lambda _, error: on_done(sent, error))

    def on_done(sent: float, error: int) -> None:
        nonlocal failed
        if error:
            failed += 1
        else:
            latencies[int((time.perf_counter() - sent) * 1e6)] += 1
        put()

    for _ in range(load["clients"]):
        put()
    for _ in range(load["clients"]):
        finished.acquire()
    return summarize(Measurement(started_at, time.perf_counter(), 0.0, failed, [latencies], 0.0))


if __name__ == "__main__":
    main()
