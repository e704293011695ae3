"""An embedded node across releases, containers, users, full disks and `kvorum down`."""

import os
import shutil
import signal
import site
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

import kvorum
from kvorum.cluster.embedded import attachment, startup
from kvorum.cluster.files.data_directory import ATTACH_LOCK, SOCKET, has_supervisor, read_record
from kvorum.cluster.operations.processes import shut_down
from kvorum.config import EMBEDDED_CONFIG, SOCKETS
from kvorum.host.markers import UNINSTALLED
from kvorum.platforms.processes import command_line
from tests import ROOT
from tests.cluster.embedded.processes import run, supervisor_pid
from tests.rules.packages import SHIPPED
from tests.support import smalldisk
from tests.support.ports import reserve_base_port
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

APP = """
import os, subprocess, sys, kvorum
db = kvorum.open(sys.argv[1], codec="text", timeout=60)
print("ready", flush=True)
for line in sys.stdin:
    print(eval(line), flush=True)
"""

CONTAINER = ("unshare", "--net", "--pid", "--fork", "--mount-proc", "--kill-child")


class App:
    """A process that has opened a directory, and evaluates expressions."""

    def __init__(self, stack: ExitStack, *command: object, data: Path) -> None:
        words, pipe = [*map(str, command), "-Ec", APP, str(data)], subprocess.PIPE
        self.process = subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True, cwd="/")
        stack.enter_context(self.process)
        stack.callback(self.process.kill)
        assert self._read() == "ready"

    def __call__(self, expression: str) -> str:
        print(expression, file=self.process.stdin, flush=True)
        return self._read()

    def _read(self) -> str:
        assert self.process.stdout
        return self.process.stdout.readline().strip()


@pytest.fixture
def stack(tmp_path):
    with ExitStack() as stack:
        yield stack
    shutil.rmtree(tmp_path / "data", ignore_errors=True)  # its supervisor exits at once


def release(path: Path) -> Path:
    """Create a virtualenv with a copy of the package, and return its interpreter."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", path], check=True)
    (packages,) = path.glob("lib/*/site-packages")
    others = {each.name for each in ROOT.iterdir() if each.is_dir()} - set(SHIPPED)
    shutil.copytree(
        ROOT, packages / "kvorum", ignore=lambda at, _: others if at == str(ROOT) else ()
    )
    (packages / "dependencies.pth").write_text("\n".join(site.getsitepackages()))
    return path / "bin" / "python"


@pytest.mark.slow
def test_a_release_replaces_the_supervisor_and_the_node(stack, tmp_path):
    data = tmp_path / "data"
    first, second, third = (release(tmp_path / name) for name in ("first", "second", "third"))
    old = App(stack, first, data=data)
    old("db.put('k', 'v')")

    def releases() -> set[str]:
        pids = supervisor_pid(data), int(old("db.admin.status('node1', timeout=60).pid"))
        words = [word for pid in pids for word in command_line(pid)[:2]]
        return {Path(word).relative_to(tmp_path).parts[0] for word in words}

    (launcher,) = tmp_path.glob("second/lib/*/site-packages/kvorum/launcher.py")
    subprocess.run([second, launcher, "node", "restart", "--data", data], check=True)
    assert releases() == {"second"}

    for name in ("first", "second"):
        shutil.rmtree(tmp_path / name)
    until(lambda: UNINSTALLED.exists(data))
    assert old("db.get('k')") == "v", "a process that cannot start a node must not stop one"

    assert App(stack, third, data=data)("db.get('k')") == "v"
    assert releases() == {"third"}


def container(stack: ExitStack, data: Path, mount: Path) -> App:
    """Run an application as PID 1, without a network, where `data` is only visible at `mount`."""
    if not shutil.which("unshare"):
        pytest.skip("containers need Linux's unshare")
    if subprocess.run([*CONTAINER, "true"], check=False, capture_output=True).returncode:
        pytest.skip("containers need root")
    mount.mkdir()
    script = f'mount --bind {data} {mount} && mount -t tmpfs none {data} && exec "$@"'
    return App(stack, *CONTAINER, "sh", "-c", script, "sh", sys.executable, data=mount)


def supervisor_namespace(data: Path) -> str:
    record = read_record(data)
    assert record
    return record.namespace


def test_a_container_takes_over_when_the_one_with_the_node_stops(stack, tmp_path):
    data = tmp_path / "data"
    data.mkdir()
    web = container(stack, data, tmp_path / "web")
    worker = container(stack, data, tmp_path / (150 * "w"))
    assert (web("os.getpid()"), worker("os.getpid()")) == ("1", "1")
    web("db.put('k', 'v')")
    assert worker("db.get('k')") == "v"
    assert "leader" in run(data, "kvorum", "status")

    first = supervisor_namespace(data)
    web.process.kill()
    until(lambda: supervisor_namespace(data) != first, what="a supervisor in the other container")
    assert worker("db.increment('n'), db.get('k')") == "(1, 'v')"

    worker("(child := subprocess.Popen(['sh', '-c', 'exit 7']))")
    worker(f"os.kill({supervisor_pid(data)}, 9)")  # the node is orphaned as well
    assert worker("db.increment('n')") == "2"
    until(lambda: worker("subprocess.getoutput('cat /proc/*/stat').count(') Z ')") == "1")
    assert worker("child.wait()") == "7"


def test_a_supervisor_in_another_container_is_stopped_without_signals(stack, tmp_path, monkeypatch):
    data = tmp_path / "data"
    data.mkdir()
    container(stack, data, tmp_path / "web")
    monkeypatch.setattr(os, "kill", lambda *_: pytest.fail("that ID is another process's here"))
    assert shut_down(startup.load(data)) and not has_supervisor(data)
    monkeypatch.undo()


def test_down_lasts_until_the_node_is_asked_for_again(stack, tmp_path, monkeypatch):
    data = tmp_path / "data"
    monkeypatch.setattr(attachment, "CHECK_INTERVAL_S", 0.01)
    db = stack.enter_context(kvorum.open(data, timeout=60))
    db.put("k", "v")
    for start in (
        lambda: kvorum.open(data).close(),
        lambda: run(data, "kvorum", "node", "restart"),
    ):
        run(data, "kvorum", "down")
        with pytest.raises(kvorum.Unavailable, match="not running"):
            db.get("k", timeout=1)
        assert "`kvorum down` stopped it" in run(data, "clerk", "get", "k", code=1)
        with startup.startup_lock(data):
            assert not has_supervisor(data)
        start()
        assert db.get("k") == b"v"
    os.kill(supervisor_pid(data), signal.SIGKILL)
    until(lambda: (data / "launcher.log").read_text().count("kvorum is up") == 4)


def test_a_small_disk_fails_open_at_once_and_a_full_one_still_opens(tmp_path):
    with smalldisk.mounted(tmp_path / "disk", 40_000_000) as disk:
        data = disk / "data"
        with pytest.raises(kvorum.OpenError, match=r"bytes are free; free some disk space"):
            kvorum.open(data)
        assert "restarted" not in (data / "launcher.log").read_text()

        subprocess.run(["mount", "-o", "remount,size=100m", disk], check=True)
        with kvorum.open(data, timeout=60) as db:
            db.put("k", "v")
        shut_down(startup.load(data))
        (data / "launcher.log").unlink()
        for _ in range(2):  # the first start may release the reserve, which is then filled too
            with suppress(OSError), (disk / "filler").open("ab", buffering=0) as filler:
                while filler.write(bytes(65_536)):
                    pass
            with kvorum.open(data, timeout=60) as db:
                assert db.get("k") == b"v"
            shut_down(startup.load(data))


@pytest.mark.skipif(os.geteuid() != 0, reason="changing the user needs root")
def test_only_the_owner_reaches_the_node_even_after_root_restarts_it(stack):
    data = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    owner, other = (
        ("setpriv", f"--reuid={n}", f"--regid={n}", "--clear-groups") for n in (54321, 54322)
    )
    # Without `env`, setpriv would use root's capabilities to reach an interpreter under /root.
    probe = [*owner, "env", sys.executable, "-c", "import kvorum"]
    if subprocess.run(probe, check=False).returncode:
        pytest.skip("other users cannot read this installation")
    os.chown(data, 54321, 54321)
    app = App(stack, *owner, sys.executable, data=data)
    app("db.put('k', 'v')")

    run(data, "kvorum", "node", "restart", "node1")

    assert app("db.get('k')") == "v"
    assert {path.stat().st_uid for path in data.rglob("*")} == {54321}
    data.chmod(0o755)  # as a volume may be
    for socket in data.rglob("*.ipc"):
        connect = f"import socket; socket.socket(socket.AF_UNIX).connect({str(socket)!r})"
        command = [*other, sys.executable, "-c", connect]
        assert (
            b"PermissionError" in subprocess.run(command, capture_output=True, check=False).stderr
        )

    run(data, "kvorum", "down")
    assert "belongs to user 54321" in run(data, "kvorum", "up", "--detach", code=2)

    app.process.kill()
    app.process.wait()
    for name in ("launcher.log", ATTACH_LOCK):
        (data / name).unlink()
    assert run(data, "clerk", "get", "k") == "v"
    assert {path.stat().st_uid for path in data.rglob("*")} == {54321}
    shut_down(startup.load(data))


@pytest.mark.slow
def test_commands_run_the_node_while_its_application_is_stopped(stack, tmp_path):
    data, old, backup = tmp_path / "data", tmp_path / "old", str(tmp_path / "backup")
    stack.callback(shutil.rmtree, old)
    with kvorum.open(old, timeout=60) as db:
        db.put("k", "v")
    shut_down(startup.load(old))
    run(old, "kvorum", "backup", "create", backup)
    run(data, "kvorum", "bootstrap", "--embedded")
    shut_down(startup.load(data))  # as it does by itself after a few seconds

    run(data, "kvorum", "backup", "restore", backup)

    shut_down(startup.load(data))
    assert run(data, "clerk", "get", "k") == "v"
    until(lambda: not has_supervisor(data), what="the node stops after the command")


def test_up_replaces_a_supervisor_only_once_the_application_has_left(stack, tmp_path):
    data = tmp_path / "data"
    with kvorum.open(data):
        assert "already running" in run(data, "kvorum", "up", "--detach", code=2)

    run(data, "kvorum", "up", "--detach")

    stack.callback(shut_down, startup.load(data))
    assert "already running" in run(data, "kvorum", "up", "--detach", code=2)


def test_deleted_sockets_are_created_again(stack, tmp_path):
    data = tmp_path / "data"
    attached = stack.enter_context(kvorum.open(data, timeout=60))
    attached.put("k", "v")
    node_pid = attached.admin.status("node1").pid

    shutil.rmtree(data / SOCKETS)
    (data / SOCKET).unlink()

    with kvorum.open(data, timeout=60) as db:
        assert db.get("k") == b"v"
    assert attached.increment("n") == 1
    assert attached.admin.status("node1").pid == node_pid


def test_metrics_need_an_address(stack, tmp_path):
    data = tmp_path / "data"
    settings = data / EMBEDDED_CONFIG
    with kvorum.open(data, timeout=60):
        settings.write_text(settings.read_text().replace("access: none", "access: metrics"))
        assert "without an address" in run(data, "kvorum", "node", "restart", code=2)
        assert has_supervisor(data)
    shut_down(startup.load(data))
    with pytest.raises(kvorum.OpenError, match=r"web\.access is metrics .* without an address"):
        kvorum.open(data)

    port = reserve_base_port() + 1
    stack.enter_context(kvorum.open(data, address=f"127.0.0.1:{port}"))

    def scrape() -> bytes:
        with closing(HTTPConnection("127.0.0.1", port + 200, timeout=60)) as connection:
            connection.request("GET", "/metrics")
            return connection.getresponse().read()

    until(lambda: b"kvorum_ready 1" in scrape())
