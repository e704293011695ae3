"""Runs commands on the data directory of `kvorum.open`, and inspects its processes."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum.cluster.files.data_directory import read_record
from kvorum.cluster.handle import LAUNCHER
from tests.support.needs import HAS_PROC


def run(data: Path, *words: str, code: int = 0) -> str:
    program = ["-m", "kvorum.cli.clerk.main"] if words[0] == "clerk" else [str(LAUNCHER)]
    command = [sys.executable, *program, *words[1:], f"--data={data}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == code, done.stderr
    return (done.stderr if code else done.stdout).strip()


def supervisor_pid(data: Path) -> int:
    record = read_record(data)
    assert record
    return record.pid


def tcp_sockets(pid: int) -> set[str]:
    """Return the inodes of a process's TCP sockets, whether they listen or not."""
    if not HAS_PROC:
        pytest.skip("listing the sockets of a process needs Linux's /proc")
    tables = [*Path(f"/proc/{pid}/net").glob("tcp*")]
    assert tables
    inodes = {line.split()[9] for table in tables for line in table.read_text().splitlines()}
    links = {os.path.realpath(path) for path in Path(f"/proc/{pid}/fd").iterdir()}
    return {inode for inode in inodes if f"/proc/{pid}/fd/socket:[{inode}]" in links}
