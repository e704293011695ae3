"""A host that cannot run the cluster is refused at once, and the error says what to change."""

import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from kvorum.actors.node import limits
from kvorum.actors.node.limits import DESCRIPTORS_MIN, check_threads
from kvorum.cli.kvorum.main import main
from kvorum.config import ConfigError
from kvorum.net.keys import make_key, read_key
from tests import ROOT
from tests.support.ports import reserve_base_port

pytestmark = pytest.mark.slow

LAUNCHER = str(ROOT / "launcher.py")
STARTS = {
    "up": [LAUNCHER, "up"],
    "detached": [LAUNCHER, "up", "--detach"],
    "node": [LAUNCHER, "node", "run", "node1"],
    "open": ["-c", "import kvorum; kvorum.open('data')"],
    "test cluster": ["-c", "import kvorum; kvorum.Cluster(1).__enter__()"],
}


def run_limited(limit: str, arguments: list[str], directory) -> subprocess.CompletedProcess[str]:
    command = ["sh", "-c", f'ulimit {limit} && exec "$@"', "sh", sys.executable, *arguments]
    if arguments[0] == LAUNCHER:
        command += ["--base-port", str(reserve_base_port())]
    return subprocess.run(
        command, cwd=directory, capture_output=True, text=True, timeout=50, check=False
    )


@pytest.mark.parametrize(
    ("limit", "start", "name"),
    [*(("-n 256", start, "`ulimit -Hn`") for start in STARTS), ("-f 100", "up", "`ulimit -f`")],
)
def test_a_low_limit_is_named(tmp_path, limit, start, name):
    result = run_limited(limit, STARTS[start], tmp_path)

    assert result.returncode != 0
    assert name in result.stderr


def test_the_lowest_accepted_limit_on_open_files_is_enough(tmp_path):
    program = "import kvorum\nwith kvorum.Cluster(3) as cluster: cluster.clerk(30).put('k', 'v')"

    result = run_limited(f"-n {DESCRIPTORS_MIN}", ["-c", program], tmp_path)

    assert result.returncode == 0, result.stderr


def test_a_limit_on_threads_is_named(monkeypatch):
    """The failure is imitated, because the real limit does not apply to root."""
    start, limit = threading.Thread.start, threading.active_count() + 20

    def start_limited(thread):
        if threading.active_count() >= limit:
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_limited)

    check_threads(12)
    with pytest.raises(ConfigError, match="`ulimit -u`"):
        check_threads(36)


@pytest.mark.parametrize(
    ("options", "web_access", "threads"),
    [
        ([], "loopback", 3 * 12 + 6),
        (["--detach"], "loopback", 3 * 12 + 7),
        (["--etcd=2379"], "loopback", 3 * 17 + 6),
        ([], "none", 3 * 11 + 6),
    ],
)
def test_up_counts_the_threads_of_the_supervisor_and_the_gateways(
    monkeypatch, capsys, options, web_access, threads
):
    monkeypatch.setenv("KVORUM_WEB_ACCESS", web_access)
    monkeypatch.setattr(limits, "address_space_bytes", lambda: limits.AMPLE_ADDRESS_SPACE_BYTES)
    monkeypatch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError))

    assert main(["up", "--nodes=3", *options]) == 2
    assert f"need {threads} threads" in capsys.readouterr().err


WITHOUT_UNIX_SOCKETS = """
import errno, sys, zmq
from kvorum.cli.kvorum.main import main
def bind(socket, endpoint):
    raise zmq.ZMQError(errno.EOPNOTSUPP)
zmq.Socket.bind = bind
sys.exit(main(sys.argv[1:]))
"""


def test_a_file_system_without_unix_sockets_is_refused_in_one_line(tmp_path):
    """The failure is imitated, because mounting such a file system needs root."""
    options = [f"--data={tmp_path}", f"--base-port={reserve_base_port()}"]
    command = [sys.executable, "-c", WITHOUT_UNIX_SOCKETS, "up", *options]

    result = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)

    (line,) = result.stderr.splitlines()
    assert result.returncode == 2
    assert str(tmp_path) in line and "supports Unix sockets" in line


@pytest.fixture
def up(tmp_path, capsys):
    """A function that occupies ports at these offsets from the base port, and starts two nodes."""
    base_port = reserve_base_port()
    cluster = [f"--data={tmp_path / 'data'}", "--nodes=2", f"--base-port={base_port}"]
    with ExitStack() as stack:

        def up(*offsets: int) -> tuple[int, str, str]:
            for offset in offsets:
                stack.enter_context(socket.create_server(("127.0.0.1", base_port + offset)))
            code = main(["up", "--detach", *cluster])
            stack.callback(main, ["down", *cluster])
            output, errors = capsys.readouterr()
            for offset in (201, 202):
                output = output.replace(f":{base_port + offset}/", f":BASE+{offset}/")
            return code, output, errors

        yield up


def test_taken_ports_are_refused_with_the_option_that_moves_the_cluster(up):
    code, _, errors = up(1, 102)

    assert code == 2 and "--base-port" in errors


def test_a_start_that_is_refused_for_its_ports_leaves_no_key(up, tmp_path):
    assert up(1, 2)[0] == 2
    assert not (tmp_path / "data").exists()


def test_a_start_that_is_refused_for_its_ports_keeps_an_existing_key(up, tmp_path):
    data = tmp_path / "data"
    data.mkdir()
    make_key(data)
    key = read_key(data)

    assert up(1, 2)[0] == 2
    assert read_key(data) == key


def test_the_page_of_another_node_is_printed_if_the_first_port_is_taken(up):
    code, output, errors = up(201)

    assert code == 0 and "Web page: http://127.0.0.1:BASE+202/" in output
    assert "the web port of node1, is in use" in errors


def test_no_page_is_printed_if_all_of_their_ports_are_taken(up):
    code, output, errors = up(201, 202)

    assert code == 0 and "http://" not in output and "--base-port" in errors
