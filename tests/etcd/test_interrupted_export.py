"""A request to stop ends `kvorum etcd export`, whatever its event loop is doing."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum import Cluster
from kvorum.cli.output import ExitCode
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

ADVICE = (
    "kvorum: interrupted: the snapshot is incomplete, and no file was replaced."
    " Repeat the command\n"
)

SIGNAL_WHILE_CONNECTING = """
import signal, zmq

def create_socket(*args, **options):
    zmq.Context.socket = original
    socket = original(*args, **options)
    signal.raise_signal(signal.{name})
    return socket

original = zmq.Context.socket
zmq.Context.socket = create_socket
"""

SIGNALS_WHILE_WRITING = """
import asyncio, os, signal
from kvorum.gateways.etcd import snapshot
from kvorum.platforms import signals
from tests.support.waiting import until

def write_until_closed(file, *_):
    os.kill(os.getpid(), signal.SIGINT)
    until(lambda: file.closed)

async def wait_for_threads(loop, timeout):
    loop.call_soon(signal.raise_signal, signal.SIGINT)
    await original(loop, timeout)

original = asyncio.BaseEventLoop.shutdown_default_executor
asyncio.BaseEventLoop.shutdown_default_executor = wait_for_threads
signals.REPEAT_S = 0
snapshot.write_snapshot = write_until_closed
"""


def check_export_is_interrupted(directory: Path, endpoint: str, setup: str) -> None:
    output = directory / "snapshot.db"
    output.write_bytes(b"earlier")
    program = f"{setup}\nfrom kvorum.cli.kvorum.main import main\nraise SystemExit(main())"
    arguments = "etcd", "export", str(output), "--endpoints", endpoint

    result = subprocess.run(
        [sys.executable, "-c", program, *arguments],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )

    assert (result.returncode, result.stderr) == (ExitCode.INTERRUPTED, ADVICE)
    assert list(directory.iterdir()) == [output]
    assert output.read_bytes() == b"earlier"


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_one_signal_ends_an_export_that_has_just_created_a_socket(tmp_path, number):
    setup = SIGNAL_WHILE_CONNECTING.format(name=number.name)
    check_export_is_interrupted(tmp_path, "127.0.0.1:1", setup)


def test_a_second_request_ends_the_wait_for_the_thread_that_writes(tmp_path):
    with Cluster(nodes=1) as cluster:
        check_export_is_interrupted(tmp_path, cluster.endpoints[0], SIGNALS_WHILE_WRITING)
