"""`kvorum.open`, with real supervisors and nodes. tests/tutorials covers separate hosts."""

import asyncio
import fcntl
import gc
import itertools
import os
import shutil
import signal
import stat
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, assert_type

import pytest

import kvorum
from kvorum.client.target import operator_target
from kvorum.cluster.embedded import joining, startup
from kvorum.cluster.files.data_directory import (
    ATTACH_LOCK,
    LOCK,
    has_running_node,
    has_supervisor,
    is_attached,
)
from kvorum.cluster.files.logs import last_reason
from kvorum.cluster.launch.detach import start_daemon
from kvorum.cluster.operations.processes import shut_down
from tests.cluster.embedded.processes import run, supervisor_pid, tcp_sockets
from tests.support.ports import reserve_base_port
from tests.support.waiting import until

OTHER_KEY = f"{12 * 'a'}-{64 * 'b'}"

APP = """
import os, pathlib, kvorum
from kvorum.cluster.files.data_directory import has_supervisor, wait_until
data = pathlib.Path("data")
if os.path.exists("reloading"):  # an import that takes until the old workers have stopped the node
    assert wait_until(lambda: os.path.exists("stopped") or not has_supervisor(data), 60)
    open("stopped", "w").close()
db = kvorum.open(data, timeout=60)
def app(environ, start_response):
    count = db.increment("requests")
    start_response("200 OK", [])
    return [f"{count} {os.environ['WORKER_AGE']}".encode()]
"""

HOOKS = """
import os
def post_worker_init(worker):
    os.environ["WORKER_AGE"] = str(worker.age)
    open(f"{worker.pid}.ready", "w").close()
"""


@pytest.fixture
def data(tmp_path):
    yield tmp_path / "data"
    for lock in tmp_path.glob(f"*/{ATTACH_LOCK}"):
        lock.unlink()  # its supervisor exits at once


def kinds(db) -> list[str]:
    return [member.kind for member in db.admin.members()]


def assert_refused(error: type[Exception], text: str, data: Path, **options: Any) -> None:  # noqa: ANN401
    def files():
        paths = [
            path for path in (data, *data.glob("*")) if path.exists() and path.suffix != ".log"
        ]
        return {path: (path.stat().st_mode, path.stat().st_mtime_ns) for path in paths}

    before = files()
    with pytest.raises(error, match=text):
        kvorum.open(data, **options)
    assert files() == before


def test_a_star_import_keeps_the_builtin_open():
    names: dict[str, object] = {}
    exec("from kvorum import *", names)
    assert "open_async" in names and "open" not in names


def test_bad_arguments_and_directories_change_nothing(data, monkeypatch):
    monkeypatch.setattr(joining, "JOIN_TIMEOUT_S", 0)
    monkeypatch.setattr(joining, "TIMEOUT_S", 0.1)
    base = reserve_base_port()
    here, there = f"127.0.0.1:{base + 1}", f"127.0.0.1:{base + 2}"
    assert_refused(ValueError, "codec", data, codec="xml")
    assert_refused(ValueError, "timeout", data, timeout=0)
    assert_refused(ValueError, "address.host", data, address="0.0.0.0")
    assert_refused(ValueError, "join needs", data, address=here, join=there)
    assert_refused(kvorum.WrongKey, "malformed", data, address=here, join=there, key="")
    unreachable = kvorum.ClusterUnreachable
    assert_refused(unreachable, "only join", data, address=here)
    assert_refused(unreachable, "only join", data, key=OTHER_KEY)
    assert_refused(unreachable, "only join", data, address=here, join=here, key=OTHER_KEY)
    assert_refused(unreachable, there, data, address=here, join=there, key=OTHER_KEY)

    data.mkdir(mode=0o555)
    assert_refused(kvorum.DirectoryUnwritable, "not writable", data)
    data.chmod(0o755)
    (data / "cluster.key").touch()  # as after an interrupted join
    assert_refused(kvorum.ForeignDirectory, "existing cluster", data)
    (data / "notes.txt").touch()
    assert_refused(kvorum.ForeignDirectory, "notes.txt", data)
    assert_refused(kvorum.ForeignDirectory, "not a directory", data / "notes.txt")
    with (data / LOCK).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert_refused(kvorum.DirectoryLocked, "kvorum up", data)


def test_a_frozen_application_is_told_how_to_start_a_node(data, monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    assert_refused(kvorum.OpenError, "PyInstaller.*kvorum up --data", data)


@pytest.mark.slow
def test_a_single_node_is_private_and_survives_crashes(data, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("config.yaml").write_text("data_directory: [invalid]")
    monkeypatch.setenv("KVORUM_SECURITY_CLIENT_ENCRYPTION", "never")
    monkeypatch.setenv("KVORUM_ENDPOINTS", "127.0.0.1:1")
    with kvorum.open("data", codec="text", timeout=60) as db:
        db.put("k", "v")
        assert not tcp_sockets(db.admin.status("node1", timeout=60).pid)
        (socket,) = data.glob("*/*.ipc")
        assert socket.is_socket() and stat.S_IMODE(socket.parent.stat().st_mode) == 0o700
        assert [path for path in (data, *data.glob("node1*")) if path.stat().st_mode & 0o77] == []
        anonymous = db.target._replace(credentials=None)
        with kvorum.Clerk(anonymous) as other, pytest.raises(kvorum.PermissionDenied):
            other.get("k")
        assert_refused(kvorum.WrongKey, "not that of the cluster", data, key=OTHER_KEY)

        assert run(data, "clerk", "get", "k") == "v"
        run(data, "kvorum", "backup", "create", "backup")
        assert "leader" in run(data, "kvorum", "doctor")
        assert "has no address" in run(data, "kvorum", "member", "add", "node2", code=2)
        for step in (["introduce"], ["switch"], ["retire", "--yes"]):
            run(data, "kvorum", "key", *step)
            assert db.get("k") == "v"

        os.kill(db.admin.status("node1", timeout=60).pid, signal.SIGKILL)
        assert assert_type(db.get("k"), str) == "v"

        with pytest.raises(ChildProcessError):  # so it cannot become a zombie
            os.waitpid(supervisor_pid(data), os.WNOHANG)
        with startup.startup_lock(data):
            os.kill(supervisor_pid(data), signal.SIGKILL)
            until(lambda: not has_running_node(data, "node1"))
            assert socket.exists()
        assert db.get("k") == "v"
    assert not is_attached(data)

    async def reopen():
        async with kvorum.open_async(data) as db:
            assert await db.get("k") == b"v"
        assert not is_attached(data)
        return await asyncio.create_task(kvorum.open_async(data))

    derived = asyncio.run(reopen()).space("other")
    gc.collect()
    assert is_attached(data)
    del derived
    gc.collect()
    assert not is_attached(data)


@pytest.mark.slow
def test_a_clerk_stays_with_its_directory_at_any_path_length(tmp_path):
    data, copy = tmp_path / (200 * "d"), tmp_path / (200 * "c")
    with kvorum.open(data, timeout=60) as db:
        db.put("k", "original")
        shutil.copytree(data, copy, ignore=shutil.ignore_patterns("*.ipc"))
        with kvorum.open(copy, timeout=60) as other:
            other.put("k", "copy")
        shut_down(startup.load(copy))
        assert db.get("k") == b"original"

        shutil.rmtree(data)
        copy.rename(data)  # it has the same key, and would accept the old clerk's login
        with kvorum.open(data, timeout=60) as successor:
            until(lambda: not db.target.encryption.local)
            assert successor.get("k") == b"copy"
            until(lambda: is_unavailable(db))
        shut_down(startup.load(data))


def is_unavailable(db) -> bool:
    try:
        value = db.get("k", timeout=0.5)
    except kvorum.Unavailable:
        return True
    assert value == b"original"  # its node has yet to stop
    return False


@pytest.mark.slow
def test_the_node_lives_as_long_as_an_attached_process(data):
    program = """if True:
        import kvorum, os, signal, subprocess, sys
        db = kvorum.open(sys.argv[1], timeout=60)
        signal.signal(signal.SIGINT, lambda *_: None)
        os.killpg(0, signal.SIGINT)
        subprocess.Popen(["sleep", "600"], close_fds=False, stdout=subprocess.DEVNULL)
        if os.fork():
            db.close()
        else:
            input()
            db.put("k", "from the child")
            os.kill(os.getpid(), signal.SIGKILL)
    """
    command, pipe = [sys.executable, "-O", "-c", program, data], subprocess.PIPE
    log = data / "launcher.log"
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, start_new_session=True) as parent:
        try:
            assert parent.wait(60) == 0
            assert is_attached(data) and "stopping" not in log.read_text()
            os.kill(supervisor_pid(data), signal.SIGKILL)  # only the forked child can replace it
            parent.communicate(b"\n", 60)
            assert has_supervisor(data)  # so it does not hold the pipe, which has ended
            stopping = supervisor_pid(data)
            until(lambda: "no process is attached" in log.read_text())
        finally:
            os.killpg(parent.pid, signal.SIGKILL)
    with kvorum.open(data) as db:
        assert supervisor_pid(data) != stopping
        assert db.get("k") == b"from the child"


@pytest.mark.slow
@pytest.mark.parametrize("preload", [False, pytest.param(True, marks=pytest.mark.exhaustive)])
def test_a_gunicorn_reload_fails_no_request(data, tmp_path, preload):
    pytest.importorskip("gunicorn")
    workers = 2
    port = reserve_base_port() + 1
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "gunicorn.conf.py").write_text(f"{HOOKS}preload_app = {preload}")
    command = [sys.executable, "-m", "gunicorn", "app:app", f"-w{workers}", f"-b127.0.0.1:{port}"]
    expected_counts = itertools.count(1)

    def is_served_by_new_worker() -> bool:
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("GET", "/")
            response = connection.getresponse()
            assert response.status == 200
            count, age = map(int, response.read().split())
        assert count == next(expected_counts)
        return age > workers

    with subprocess.Popen(command, cwd=tmp_path, start_new_session=True) as master:
        try:
            until(lambda: len(list(tmp_path.glob("*.ready"))) == workers)
            assert not is_served_by_new_worker()
            (tmp_path / "reloading").touch()
            master.send_signal(signal.SIGHUP)
            until(is_served_by_new_worker)
        finally:
            os.killpg(master.pid, signal.SIGKILL)
    starts = (data / "launcher.log").read_text().count("kvorum is up")
    assert starts == (1 if preload else 2)


@pytest.mark.slow
def test_a_node_grows_into_a_cluster_that_restarts_one_host_at_a_time(data, tmp_path):
    base = reserve_base_port()
    addresses = [f"127.0.0.1:{base + number}" for number in (1, 2, 3)]
    paths = [data, tmp_path / "second", tmp_path / "third"]
    run(data, "kvorum", "bootstrap", "--embedded")
    key = run(data, "kvorum", "key", "export")
    stack = ExitStack()

    def start(host: int):
        db = kvorum.open(
            paths[host], address=addresses[host], join=addresses[0], key=key, timeout=60
        )
        return stack.enter_context(db)

    with stack, kvorum.open(data, timeout=60) as old_worker, ThreadPoolExecutor() as pool:
        old_worker.put("k", "v")
        start(0)
        assert old_worker.get("k") == b"v"

        second = {"address": addresses[1], "join": addresses[0]}
        assert_refused(kvorum.WrongKey, "rejected", paths[1], **second, key=OTHER_KEY)
        copy = shutil.copytree(
            data, tmp_path / "copy", ignore=shutil.ignore_patterns("*.ipc", "node1")
        )
        assert_refused(kvorum.ForeignDirectory, "a copy", copy, **second, key=key)
        assert kinds(old_worker) == ["voter"]

        list(pool.map(start, [1, 2, 1, 2]))
        until(lambda: kinds(old_worker) == 3 * ["voter"])
        local = {"localhost:0", addresses[0]}
        until(lambda: set(old_worker.target.encryption.local or ()) == local)
        assert list(map(old_worker.target.encryption.covers, addresses)) == [False, True, True]
        assert [len(startup.load(path).reports()) for path in paths] == [1, 1, 1]
    for path in paths:
        shut_down(startup.load(path))

    with stack:
        db = start(2)  # returns without a quorum, and without the host that it joined through
        start(1)
        assert db.get("k") == b"v"
        start(0).close()
        run(paths[1], "kvorum", "member", "remove", "node1")
        assert kinds(db) == 2 * ["voter"]


@pytest.mark.exhaustive
def test_an_old_image_is_avoided_and_stays_stopped_once_a_member_reaches_it(data, tmp_path):
    base = reserve_base_port()
    addresses = [f"127.0.0.1:{base + number}" for number in (1, 2, 3)]
    paths, image = [data, tmp_path / "second", tmp_path / "third"], tmp_path / "image"
    run(data, "kvorum", "bootstrap", "--embedded")
    key = run(data, "kvorum", "key", "export")

    def start(host: int):
        return kvorum.open(
            paths[host], address=addresses[host], join=addresses, key=key, timeout=60
        )

    start(0).close()
    shut_down(startup.load(data))
    shutil.copytree(data, image, ignore=shutil.ignore_patterns("*.ipc"))
    with start(0) as db, start(1) as second, start(2):
        until(lambda: kinds(db) == 3 * ["voter"])
        db.put("k", "later")
        target = operator_target(startup.load(paths[1]).config)
        witness = kvorum.Clerk(target, timeout=60)
        assert witness.get("k") == second.get("k") == b"later"
    for path in paths:
        shut_down(startup.load(path))
    shutil.rmtree(data)
    image.rename(data)

    with witness, start(0) as old:
        old.put("k", "forked")
        with pytest.raises(kvorum.Unavailable, match="outdated copy"):
            witness.put("k", "lost", timeout=3)
        with start(1) as second:  # it has no quorum
            assert second.target.nodes_min == 3
            until(lambda: not has_supervisor(data), what="the old image to stop")
            with pytest.raises(kvorum.ForeignDirectory, match=r"outdated copy.*address, join"):
                kvorum.open(data)
            run(data, "kvorum", "up", code=2)
            assert "outdated copy" in last_reason(data / "node1.log")
            old.close()
            with start(2):
                assert second.get("k") == witness.get("k") == b"later"
                run(paths[1], "kvorum", "member", "remove", "node1")
        for path in paths[1:]:
            shut_down(startup.load(path))

    (data / "node1" / "outdated").unlink()
    with start(0), start(1):
        until(lambda: not has_supervisor(data), what="the image of a removed node to stop")


def run_application(data: Path, program: str) -> str:
    command = [sys.executable, "-c", program, str(data)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.strip()


@pytest.mark.slow
def test_the_directory_is_at_rest_once_the_last_process_has_exited(data, tmp_path):
    program = """if True:
        import atexit, sys
        atexit.register(lambda: print(db.increment("exits")))
        from kvorum import open
        modules = set(sys.modules)
        open(sys.argv[1]).close()
        db = open(sys.argv[1], timeout=60)
        assert set(sys.modules) == modules  # a fork during an import could hang
    """
    assert run_application(data, program) == "1"
    assert not has_supervisor(data) and not has_running_node(data, "node1")
    assert (data / "launcher.log").read_text().count("kvorum is up") == 1
    copy = shutil.copytree(data, tmp_path / "copy")

    with kvorum.open(copy):
        assert run_application(copy, program) == "2"
        assert (copy / "launcher.log").read_text().count("kvorum is up") == 2
        assert has_supervisor(copy)


@pytest.mark.exhaustive
def test_an_exit_stops_neither_kvorum_up_nor_a_node_with_an_address(data):
    program = "import kvorum, sys; kvorum.open(sys.argv[1], address={!r}).close()"
    run_application(data, program.format(None))
    assert not has_supervisor(data)
    run(data, "kvorum", "up", "--detach")
    run_application(data, program.format(None))
    assert shut_down(startup.load(data))
    run_application(data, program.format(f"127.0.0.1:{reserve_base_port() + 1}"))
    until(lambda: "no process is attached" in (data / "launcher.log").read_text())


@pytest.mark.exhaustive
def test_a_daemon_that_has_closed_its_descriptors_attaches_again(data):
    program = """if True:
        import kvorum, os, pathlib, sys
        from kvorum.cluster.files.data_directory import is_attached, wait_until
        data = pathlib.Path(sys.argv[1])
        db = kvorum.open(data, timeout=60)
        parent = os.getpid()
        sys.modules["warnings"].simplefilter("ignore")
        if os.fork():
            os._exit(0)
        os.closerange(3, 1024)
        files = [os.open(os.devnull, os.O_RDONLY) for _ in range(20)]
        assert wait_until(lambda: os.getppid() != parent and is_attached(data), 60)
        print(db.increment("n"))
        db.close()
        assert wait_until(lambda: not is_attached(data), 60)
        for file in files:
            os.close(file)
    """
    assert run_application(data, program) == "1"


@pytest.mark.exhaustive
def test_open_uses_the_supervisor_that_an_interrupted_open_has_started(data, monkeypatch):
    with ThreadPoolExecutor() as pool:

        def start_second(*arguments: Any) -> str:  # noqa: ANN401
            pool.submit(start_daemon, *arguments)
            until(lambda: has_supervisor(data))
            return start_daemon(*arguments)

        monkeypatch.setattr(startup, "start_daemon", start_second)
        with kvorum.open(data, timeout=60) as db:
            assert (data / "launcher.log").read_text().count("kvorum is up") == 1
            assert db.increment("n") == 1
