"""examples/wire_clerk.py is a correct client, written from the wire format alone."""

import runpy
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvorum import Cluster
from tests import ROOT
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples/wire_clerk.py"
APPENDS = 300


def test_the_program_needs_nothing_of_kvorum_and_its_duplicate_is_executed_once():
    without_kvorum = "import runpy, sys; sys.modules['kvorum'] = None; sys.argv.pop(0)"
    program = f"{without_kvorum}; runpy.run_path(sys.argv[0], run_name='__main__')"
    with Cluster(nodes=1) as cluster:
        command = [sys.executable, "-c", program, str(EXAMPLE), *cluster.endpoints]
        assert subprocess.check_output(command, timeout=DEADLINE_S) == b"ab\n"


def test_each_append_is_executed_once_although_the_leader_dies():
    example = runpy.run_path(str(EXAMPLE))
    values = [b"%d," % number for number in range(APPENDS)]
    with ThreadPoolExecutor() as pool, Cluster(nodes=3) as cluster, cluster.clerk(30) as observer:
        clerk = example["WireClerk"](list(cluster.endpoints))
        assert clerk.get(b"log") == b""

        def append(part: list[bytes]) -> None:
            for value in part:
                clerk.write(example["APPEND"], b"log", value)

        *most, last = values
        writing = pool.submit(append, most)
        until(lambda: observer.get("log"), what="the first append")
        cluster.kill(cluster.leader())
        writing.result(DEADLINE_S)
        append([last])
        # The new leader recognizes a duplicate too, after it has been restarted.
        leader = cluster.leader()
        cluster.kill(leader)
        cluster.start(leader)
        clerk.send_write(example["APPEND"], b"log", last)

        assert clerk.get(b"log") == observer.get("log") == b"".join(values)
        clerk.socket.close(linger=0)
