"""Runs the gateway as a process of its own, and calls its JSON API."""

import atexit
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
from typing import Any

from tests import ROOT
from tests.cluster.harness.cluster import Ports

COMMAND = [sys.executable, str(ROOT / "launcher.py"), "etcd"]

# An ephemeral port could be taken by any outgoing connection before a test listens on it.
_PORTS = Ports()
atexit.register(_PORTS.close)

free_port = _PORTS.take


def call(port: int, path: str, **fields: object) -> dict[str, Any]:
    """Call the JSON API and return the response, or an empty dict if the gateway is down."""
    connection = HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        connection.request("POST" if path.startswith("/v3/") else "GET", path, json.dumps(fields))
        response: dict[str, Any] = json.loads(connection.getresponse().read())
    except OSError, HTTPException:
        return {}
    finally:
        connection.close()
    return response


@contextmanager
def standalone(
    endpoint: str, port: int, descriptors: tuple[int, int] | None = None, *options: str
) -> Iterator[subprocess.Popen[str]]:
    """Run a standalone gateway, optionally with a (soft, hard) file descriptor limit."""
    command = [*COMMAND, "gateway", "--endpoints", endpoint, "--listen", f"127.0.0.1:{port}"]
    command += options
    if descriptors:
        script = 'ulimit -Sn {} && ulimit -Hn {} && exec "$@"'.format(*descriptors)
        command = ["sh", "-c", script, "sh", *command]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            assert process.stdout
            assert f"127.0.0.1:{port}" in process.stdout.readline()
            yield process
        finally:
            process.kill()
