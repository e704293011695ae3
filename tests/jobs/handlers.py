"""Functions for child processes, which must be able to import them."""

import asyncio
import ctypes
import logging
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

from kvorum import UsageError, op
from kvorum.jobs.runners.channel import Channel


def hold_the_gil(seconds: int) -> None:
    ctypes.PyDLL(None).sleep(seconds)


def hang(pid_file: Path, *, is_detached: bool = True) -> None:
    """Start a subprocess, write both process IDs to a file, and hold the GIL for an hour."""
    helper = subprocess.Popen(["sleep", "3600"], start_new_session=is_detached)
    draft = pid_file.with_suffix(".new")
    draft.write_text(f"{os.getpid()} {helper.pid}")
    draft.rename(pid_file)
    hold_the_gil(3600)


def terminate_new_forks() -> None:
    """End forked processes with SIGTERM, as `Pool.terminate` does.

    A real pool would make the test flaky. If it is terminated before its threads have started to
    wait, CPython can deadlock on the lock of the pool's task queue.
    """
    for _ in range(20):
        process = multiprocessing.get_context("fork").Process(target=hold_the_gil, args=(3600,))
        process.start()
        process.terminate()
        process.join()


def obey(job) -> None:
    """Do what the job's value says."""
    match job.value.decode().split():
        case ["exit"]:
            os._exit(7)
        case ["kill"]:
            signal.raise_signal(signal.SIGKILL)
        case ["raise"]:
            raise ZeroDivisionError
        case ["gil", counter]:
            hold_the_gil(3)
            job.done(op.increment(counter))
        case ["hang", file]:
            hang(Path(file))
        case ["hang-in-group", file]:
            hang(Path(file), is_detached=False)
        case ["interrupt"]:
            with patch.object(Channel, "receive", side_effect=TimeoutError):  # as from SIGALRM
                job.check()
        case ["forks"]:
            terminate_new_forks()
        case ["pid", key]:
            job.done(op.put(key, f"{os.getpid()} {job.attempt}"))


def use_the_job(clerk, job) -> None:
    job.check()
    logging.getLogger("application").info("got %s", job.value, extra={"lock": threading.Lock()})
    if clerk.txn([job.fence], [op.increment("calls")]).results == [1]:
        job.requeue()
    elif job.attempt == 1:
        job.fail("once")
    else:
        job.done(op.put("result", job.value))
        try:
            job.done()
        except UsageError:
            clerk.put("is lost", job.is_lost)


async def await_the_job(job) -> None:
    await asyncio.sleep(0)
    await job.done(op.put(job.value, "done"))


async def end_without_a_thread(job) -> None:
    """Ignore the failure of the call that the job's value names, and call `done` on a "retry"."""
    first, *retry = job.value.decode().split()
    loop = asyncio.get_running_loop()
    if first == "cancelled":  # while it waits for a busy pool
        busy_pool = patch.object(loop, "run_in_executor", return_value=loop.create_future())
        with busy_pool, suppress(TimeoutError):
            await asyncio.wait_for(job.done(op.put(job.value, "first")), 0.01)
        return
    no_thread = RuntimeError("can't start new thread")
    with patch.object(threading.Thread, "start", side_effect=no_thread), suppress(RuntimeError):
        match first:
            case "done":
                await job.done(op.put(job.value, "first"))
            case "block":
                async with job:
                    raise ZeroDivisionError
            case method:
                await getattr(job, method)()
    if retry:
        await job.done(op.put(job.value, "retry"))


def fail_once_and_count(job) -> None:
    if job.attempt == 1:
        raise ValueError
    job.done(op.increment("count"))


def busy_run(clerk, run) -> None:
    hold_the_gil(3)
    run.check()
    clerk.txn([run.fence], [op.increment("busy/runs")])


def crash() -> None:
    os._exit(7)


def complete_and_exit(job) -> None:
    job.done()
    if job.value == b"sys":
        sys.exit()
    os._exit(0)


def wait_on_a_thread(_job) -> None:
    threading.Event().wait(5)


async def wait_in_a_coroutine(_job) -> None:
    await asyncio.Event().wait()


def compute_in_c(_job) -> None:
    sum(range(10**15))  # runs no Python signal handler
