"""Lets a workload operate a job that `work` has given to a child process.

Only the workload's task may record calls. The handler in the child therefore connects to it, and
calls the job's methods as it is told.
"""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from multiprocessing.connection import Client, Connection
from operator import methodcaller
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from ..client import KvorumError, OutcomeUnknown, Request
from ..jobs import AsyncJob, Job


def lease_of(job: Job[str] | AsyncJob[str] | ChildJob) -> int:
    """Return the ID of the lease that holds a job."""
    if isinstance(job, ChildJob):
        return job.lease
    return job._claim.lease.id  # noqa: SLF001 - the checker follows the lease


class ChildJob:
    """A job in a child process."""

    def __init__(self, connection: Connection, value: str, attempt: int, lease: int) -> None:
        self.value = value
        self.attempt = attempt
        self.lease = lease
        self._connection = connection

    def done(self, *writes: Request[Any]) -> None:
        self._call(methodcaller("done", *(Request(write.command) for write in writes)))

    def requeue(self) -> None:
        self._call(methodcaller("requeue"))

    def fail(self) -> None:
        self._call(methodcaller("fail"))

    def crash(self) -> None:
        self._call(_exit)

    def _call(self, function: Callable[[Job[str]], object]) -> None:
        try:
            self._connection.send(function)
            error = self._connection.recv()
        except EOFError, OSError:
            raise OutcomeUnknown("the child process has died") from None
        if error:
            raise error


@asynccontextmanager
async def child_handler(
    hand_over: Callable[[ChildJob], Awaitable[None]],
) -> AsyncIterator[Callable[[Job[str]], None]]:
    """Yield a handler for child processes, which returns when `hand_over` has returned here."""

    async def serve(connection: Connection) -> None:
        with connection, suppress(EOFError, OSError):
            job = ChildJob(connection, *await asyncio.to_thread(connection.recv))
            await hand_over(job)
            connection.send(None)

    async def accept(listener: socket.socket) -> None:
        async with asyncio.TaskGroup() as tasks:
            while True:
                accepted, _ = await asyncio.get_running_loop().sock_accept(listener)
                accepted.settimeout(None)
                tasks.create_task(serve(Connection(accepted.detach())))

    with TemporaryDirectory() as directory:
        address = str(Path(directory, "jobs"))
        with socket.create_server(address, family=socket.AF_UNIX) as listener:
            listener.settimeout(0)
            accepting = asyncio.create_task(accept(listener))
            try:
                yield partial(_obey, address)
            finally:
                accepting.cancel()
                await asyncio.wait([accepting])


def _obey(address: str, job: Job[str]) -> None:
    with Client(address) as connection:
        connection.send((job.value, job.attempt, lease_of(job)))
        while function := connection.recv():
            try:
                function(job)
            except KvorumError as error:
                connection.send(error)
            else:
                connection.send(None)


def _exit(_job: object) -> None:
    os._exit(1)
