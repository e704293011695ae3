"""What happens to a process's lines while nobody reads them."""

import errno
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from kvorum.host import output
from kvorum.host.output import EXIT_WAIT_S, LINE_WAIT_S, QUEUED_BYTES_MAX, QueuedStream
from tests.support.pipes import Pipe, buffered_environment
from tests.support.waiting import DEADLINE_S, stays, until

PROGRAM = """
import logging, sys, time
from kvorum.host.logging import EventLog
from kvorum.host.output import queue_output

log = EventLog("node1", "error", "json")
queue_output(log.describe_dropped, includes_stdout=True)
"""


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    with Pipe() as pipe:
        yield pipe


@pytest.fixture
def stream(pipe) -> Iterator[QueuedStream]:
    with open(pipe.writer, "w", closefd=False) as file:
        queued = QueuedStream(file, "dropped {}".format)
    yield queued
    queued.finish(time.monotonic() + DEADLINE_S)


def start(code: str, pipe: Pipe) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-c", PROGRAM + code]
    return subprocess.Popen(
        command, stdout=pipe.writer, stderr=pipe.writer, env=buffered_environment()
    )


def test_a_line_is_out_before_the_call_returns(stream, pipe, monkeypatch):
    monkeypatch.setattr(output, "LINE_WAIT_S", DEADLINE_S)
    for number in range(100):
        print("line", number, file=stream)
        assert pipe.read() == f"line {number}\n"

    print("no newline", end="", file=stream, flush=True)
    assert pipe.read() == "no newline"


def test_after_one_timeout_nobody_waits_until_the_queue_is_empty(stream, pipe, monkeypatch):
    pipe.fill()
    started = time.monotonic()
    stream.write("first\n")
    assert time.monotonic() - started >= LINE_WAIT_S

    monkeypatch.setattr(output, "LINE_WAIT_S", 2 * DEADLINE_S)
    with ThreadPoolExecutor() as threads:
        threads.submit(stream.write, "second\n").result(DEADLINE_S)
        assert pipe.read_until("second\n").split() == ["first", "second"]
        until(lambda: not stream._is_stalled)

        pipe.fill()
        third = threads.submit(stream.write, "third\n")
        stays(lambda: not third.done(), 0.2)
        pipe.read_until("third\n")


def test_lines_beyond_the_limit_are_dropped_and_counted(stream, pipe):
    lines = [f"{number:1023}" for number in range(2_000)]
    kept = QUEUED_BYTES_MAX // 1_024
    pipe.fill()
    for line in lines:
        print(line, file=stream)

    text = pipe.read_until("dropped 976\n")
    assert text.lstrip("\n").splitlines() == [*lines[:kept], "dropped 976"]
    stream.write("later\n")
    assert pipe.read_until("later\n") == "later\n"


def test_a_failed_write_is_repeated_and_each_has_one_line(stream, monkeypatch):
    written: list[bytes] = []
    errors = [OSError(errno.ENOSPC, "full")]
    original = os.write

    def write(descriptor: int, data: bytes) -> int:
        if descriptor != stream.fileno():
            return original(descriptor, data)
        if errors:
            raise errors.pop()
        written.append(data)
        return len(data)

    monkeypatch.setattr(os, "write", write)
    stream.write("one\ntwo\n")
    until(lambda: written == [b"one\n", b"two\n"])


def test_the_number_of_dropped_lines_is_an_event_whatever_the_level(pipe):
    pipe.fill()
    with start("sys.stderr.write('x' * 2**20 + '\\n'); time.sleep(600)", pipe) as process:
        try:
            event = json.loads(pipe.read_until("}\n"))
        finally:
            process.kill()
    assert (event["event"], event["lines"]) == ("log_lines_dropped", 1)


def test_logging_and_tracebacks_do_not_hold_up_the_exit(pipe, tmp_path):
    marker = tmp_path / "exiting"
    code = f"print('out'); logging.error('error'); open({str(marker)!r}, 'w').close(); 1 / 0"
    pipe.fill()
    with start(code, pipe) as process:
        with suppress(subprocess.TimeoutExpired):
            process.wait(DEADLINE_S)
        process.kill()
    assert process.returncode == 1
    assert time.time() - marker.stat().st_mtime >= EXIT_WAIT_S


def test_the_streams_share_one_wait_at_the_exit(stream, monkeypatch):
    deadlines: list[float] = []
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        patch.setattr(sys, "stderr", stream)
        patch.setattr(stream, "finish", deadlines.append)
        output.finish_output()
    assert deadlines[0] == deadlines[1] <= time.monotonic() + EXIT_WAIT_S
