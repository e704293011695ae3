"""`clerk metrics`."""

import json
import signal
import subprocess
import sys
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, build_opener

import pytest

from kvorum.cli.output import ExitCode
from kvorum.jobs import Queue


def test_metrics_are_printed(clerk, run):
    Queue(clerk, "printed").put("job")
    assert b'kvorum_queue_jobs{queue="printed",space="",state="ready"} 1.0\n' in run("metrics")[1]
    last = run("metrics", "--queue", "empty", "--json")[1].splitlines()[-1]
    assert json.loads(last)["labels"] == {"space": "", "queue": "empty"}
    assert run("metrics", "--space", "missing")[:2] == (ExitCode.FAILED, b"")
    assert run("metrics", "--queue", "a//b")[0] == ExitCode.INVALID
    clerk.delete_prefix("printed//")


@pytest.mark.slow
def test_metrics_are_served_until_the_command_is_interrupted(cluster, clerk, run):
    command = [sys.executable, "-m", "kvorum.cli.clerk.main", "metrics", "--port=0", "--json"]
    command += ["--endpoints", cluster.endpoints[0]]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout
            url = json.loads(server.stdout.readline())["url"]
            Queue(clerk, "served").put("job")
            with build_opener(ProxyHandler({})).open(url, timeout=30) as response:
                assert b'{queue="served",space="",state="ready"} 1.0' in response.read()
            assert b"cannot listen" in run("metrics", "--port", str(urlsplit(url).port))[2]
            server.send_signal(signal.SIGINT)
            assert server.wait(30) == 130
        finally:
            server.kill()
    clerk.delete_prefix("served//")
