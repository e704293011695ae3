"""The system calls that differ between platforms, and their fallbacks."""

import errno
import fcntl
import os
import resource
import socket
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvorum import Cluster, UnsupportedPlatform
from kvorum.platforms import descriptors, files, memory, processes, sockets
from tests.support.needs import needs_heap_size
from tests.support.waiting import until


@pytest.fixture
def file(tmp_path):
    """The descriptor of a file that contains b"data"."""
    with (tmp_path / "file").open("w+b", buffering=0) as stream:
        stream.write(b"data")
        yield stream.fileno()


def failing(code: int) -> Mock:
    return Mock(side_effect=OSError(code, os.strerror(code)))


def test_allocating_with_zeros_keeps_existing_bytes(file, monkeypatch):
    monkeypatch.setattr(os, "posix_fallocate", failing(errno.EOPNOTSUPP), raising=False)
    files.allocate(file, 2, 3_000_002)
    files.allocate(file, 0, 10)
    assert os.pread(file, 4_000_000, 0) == b"data" + bytes(3_000_000)


def test_a_failed_allocation_returns_its_space(file, monkeypatch):
    writes = iter([Mock(wraps=os.pwrite), failing(errno.ENOSPC)])
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    monkeypatch.setattr(os, "pwrite", lambda *arguments: next(writes)(*arguments))
    with pytest.raises(OSError, match="No space"):
        files.allocate(file, 4, 3_000_000)
    assert os.pread(file, 10, 0) == b"data"


@pytest.mark.parametrize("has_proc", [True, False])
def test_a_socket_is_reachable_at_any_path_length(tmp_path, monkeypatch, has_proc):
    if not has_proc:
        monkeypatch.setattr(sockets, "PROC", tmp_path / "missing")
    directory = tmp_path / (200 * "d")
    directory.mkdir()
    with sockets.short_path(directory) as name, socket.socket(socket.AF_UNIX) as server:
        server.bind(str(name / "socket"))
    assert (directory / "socket").is_socket() and not name.exists()


def test_fsync_replaces_a_full_sync_only_if_that_is_unsupported(file, monkeypatch):
    results = [0, OSError(errno.EIO, "failed"), OSError(errno.ENOTSUP, "unsupported")]
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", Mock(side_effect=results))
    monkeypatch.setattr(os, "fsync", fsync := Mock())

    files.sync(file)
    with pytest.raises(OSError, match="failed"):
        files.sync(file)
    fsync.assert_not_called()
    files.sync(file)
    fsync.assert_called_once_with(file)


def test_the_descriptor_limit_rises_although_the_hard_limit_is_refused(monkeypatch):
    limits = [256, resource.RLIM_INFINITY]

    def set_limits(_, wanted):
        if not 0 < wanted[0] <= 10_240:
            raise ValueError("current limit exceeds maximum limit")
        limits[:] = wanted

    monkeypatch.setattr(resource, "getrlimit", lambda _: limits)
    monkeypatch.setattr(resource, "setrlimit", set_limits)
    descriptors.raise_descriptor_limit()
    assert limits == [8_192, resource.RLIM_INFINITY]


@pytest.mark.skipif(
    not (hasattr(socket, "TCP_INFO") or hasattr(socket, "TCP_CONNECTION_INFO")),
    reason="the system does not count a socket's bytes",
)
def test_received_bytes_are_counted(file):
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        server.accept()[0] as connection,
    ):
        client.sendall(bytes(1_000))
        connection.recv(1_000, socket.MSG_WAITALL)
        assert sockets.bytes_received(connection.fileno()) == 1_000
    assert sockets.bytes_received(file) is None


@needs_heap_size
def test_allocated_memory_is_counted():
    held = bytes(50_000_000)
    size = memory.allocated_bytes()
    del held
    assert size - memory.allocated_bytes() > 40_000_000


def test_a_command_line_is_found_without_proc(monkeypatch, tmp_path):
    if subprocess.run(f"/bin/ps -ww -p {os.getpid()}", shell=True, check=False).returncode:
        pytest.skip("needs a ps that accepts the options of POSIX and BSD")
    monkeypatch.setattr(processes, "PROC", tmp_path)
    with subprocess.Popen(["cat", "-u"], stdin=subprocess.PIPE) as process:
        until(
            lambda: processes.command_line(process.pid) == ["cat", "-u"],
            what="ps shows the command",
        )
    assert processes.command_line(process.pid) == []


@pytest.mark.parametrize(
    ("code", "exit_code", "prefix"),
    [
        ("from kvorum.launcher import main; main()", 2, "kvorum"),
        ("import kvorum.cli.clerk.main", 2, "clerk"),
        ("import kvorum; kvorum.open('data')", 1, "UnsupportedPlatform"),
        ("import kvorum.jobs", 1, "UnsupportedPlatform"),
        ("import kvorum; kvorum.Cluster()", 1, "UnsupportedPlatform"),
    ],
)
def test_windows_gets_an_explanation_instead_of_an_import_error(code, exit_code, prefix):
    windows = "import sys; sys.modules.update(fcntl=None, resource=None)"
    command = [sys.executable, "-c", f"{windows}\n{code}", "up"]  # a traceback quotes one line
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == exit_code
    assert f"{prefix}: Windows is not supported" in result.stderr
    assert "fcntl" not in result.stderr


def test_windows_is_refused_even_with_substitutes_for_the_unix_modules(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")
    with pytest.raises(UnsupportedPlatform, match="WSL"):
        Cluster()


def run_without_zstd(code: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", f"import sys; sys.modules['_zstd'] = None\n{code}", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.parametrize("command", ["up", "node run node1", "backup create file"])
def test_a_command_without_zstd_exits_with_one_line(command):
    result = run_without_zstd("from kvorum.launcher import main; exit(main())", *command.split())
    [line] = result.stderr.splitlines()
    assert result.returncode == 2 and "built with libzstd" in line


@pytest.mark.parametrize("call", ["open('data')", "Cluster()"])
def test_no_node_is_started_without_zstd(call):
    result = run_without_zstd(f"import kvorum; kvorum.{call}")
    assert "UnsupportedPlatform" in result.stderr and "built with libzstd" in result.stderr
    assert not Path("data").exists()


def test_a_client_needs_no_zstd():
    result = run_without_zstd("from kvorum import *; import kvorum.jobs, kvorum.cli.clerk.main")
    assert (result.returncode, result.stderr) == (0, "")


@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO])
def test_a_file_that_cannot_be_examined_does_not_count_as_missing(tmp_path, monkeypatch, code):
    def fail(_path):
        raise OSError(code, os.strerror(code))

    (tmp_path / "file").touch()
    assert files.exists(tmp_path / "file")
    assert not files.exists(tmp_path / "other") and not files.exists(tmp_path / "file/inner")
    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", fail)
        with pytest.raises(OSError, match=os.strerror(code)):
            files.exists(tmp_path / "file")


def test_a_directory_on_a_failing_disk_does_not_count_as_empty(tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    assert files.list_directory(tmp_path) == [tmp_path / "file"]
    assert files.list_directory(tmp_path / "file") == files.list_directory(tmp_path / "other") == []
    with monkeypatch.context() as patch:
        patch.setattr(Path, "iterdir", Mock(side_effect=OSError(errno.EIO, "failing")))
        with pytest.raises(OSError, match="failing"):
            files.list_directory(tmp_path)


def test_each_new_directory_is_synced_into_its_parent(tmp_path, monkeypatch):
    synced: list[Path] = []
    monkeypatch.setattr(files, "sync_directory", synced.append)
    files.make_directory(data := tmp_path / "a" / "b" / "data")
    assert synced == [tmp_path, tmp_path / "a", data.parent]
    assert data.stat().st_mode & 0o777 == 0o700

    files.make_directory(data)  # an earlier process may have been killed before its sync
    assert synced[3:] == [data.parent]


def test_a_volume_may_be_mounted_on_a_file_system_that_cannot_be_synced(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "sync_directory", failing(errno.EROFS))
    files.make_directory(tmp_path)
    monkeypatch.setattr(files, "sync_directory", failing(errno.EIO))
    with pytest.raises(OSError, match="Input/output"):
        files.make_directory(tmp_path)
