"""Runs the workloads and the faults, and records the history."""

import asyncio
import logging
import os
import shutil
import traceback
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, ExitStack
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from ..client import Unavailable
from ..config import PREFIX, TESTING
from ..host.internal_errors import COPY_VARIABLE
from ..platforms.descriptors import raise_descriptor_limit
from ..platforms.signals import stop_signals
from .audit import Audit
from .clients import Client
from .faults import FAULTS, Nemesis
from .history import End, Fault, Recorder, Settings
from .testbed import POLL_S, SHARDS, RunError, Testbed, until
from .workloads import WORKLOADS, Workload

INTERRUPTED = "the run was interrupted"

REST_S = 1.0
"""How long the clients have a healthy cluster between two faults."""


def record_run(
    settings: Settings, data: Path | None, history: Path, logs: Path, show: Callable[[str], None]
) -> None:
    """Run in a new directory under `data`, and write the `history` and the nodes' `logs`.

    This takes over the process: it changes the environment, configures logging, and ends
    the run early on a signal. `show` receives lines of progress.
    """
    for name in [name for name in os.environ if name.startswith(PREFIX)]:
        del os.environ[name]
    os.environ[TESTING] = "1"
    with (
        TemporaryDirectory(prefix="kvorum-torture-", dir=data) as temporary,
        history.open("wb") as file,
        logs.open("a", encoding="utf-8") as log,
    ):
        directory, recorder, problem = Path(temporary).absolute(), Recorder(file), ""
        internal_errors = directory / "internal-errors.txt"
        os.environ[COPY_VARIABLE] = str(internal_errors)
        recorder.add(settings)
        log.truncate(0)
        logging.basicConfig(filename=logs)  # clients warn about each lost lease
        show(f"Starting {settings.nodes} nodes in {directory}, with seed {settings.seed}")
        try:
            asyncio.run(_run(settings, directory, recorder, show))
        except asyncio.CancelledError, KeyboardInterrupt:
            problem = INTERRUPTED
        except Exception as error:  # noqa: BLE001 - the history so far may show the cause
            traceback.print_exc(file=log)
            problem = _describe(error)
        if internal_errors.exists():
            problem = f'a node hit a bug; search {logs.name} for "internal error"'
        recorder.add(End(recorder.now(), problem))
        for path in sorted(directory.glob("*.log")):
            with path.open(encoding="utf-8", errors="replace") as source:
                shutil.copyfileobj(source, log)


async def _run(
    settings: Settings, directory: Path, recorder: Recorder, show: Callable[[str], None]
) -> None:
    raise_descriptor_limit()  # for the clerks and proxies; macOS starts with only 256
    with ExitStack() as stack:
        run = Run(Testbed(settings, directory, stack), recorder, show)
        for number in stop_signals():
            asyncio.get_running_loop().add_signal_handler(number, run.interrupt)
        await run.complete()


class Run:
    """The tasks of a run. It ends when the script does, a task fails, or it is interrupted."""

    def __init__(self, testbed: Testbed, recorder: Recorder, show: Callable[[str], None]) -> None:
        self._testbed = testbed
        self._settings = testbed.settings
        self._recorder = recorder
        self._show = show
        self._clients = AsyncExitStack()
        self._tasks: list[asyncio.Task[None]] = []
        self._ended: asyncio.Future[None] = asyncio.Future()

    def interrupt(self) -> None:
        self._ended.cancel()

    async def complete(self) -> None:
        async with self._testbed.operator, self._clients:
            self._spawn(self._testbed.supervise())
            self._spawn(self._script())
            try:
                await self._ended
            finally:
                await _cancel(self._tasks)

    async def _script(self) -> None:
        await self._testbed.create()
        self._spawn(self._testbed.track_leader(self._recorder))
        spaces = [("",), SHARDS] if self._settings.sharded else [("",)]
        auditor = self._client("audit", 0)
        audits = [Audit(auditor, shards) for shards in spaces]
        for audit in audits:
            await until(audit.begin, "the first watch")
            self._spawn(audit.follow())
        workers = [
            self._spawn(self._work(name, WORKLOADS[name], number))
            for name in self._settings.workloads
            for number in range(WORKLOADS[name].clients or self._settings.nodes)
        ]
        await self._inject_faults(audits[0])
        await _cancel(workers)
        self._progress("reading the final state")
        for audit in audits:
            await audit.finish()
        self._ended.set_result(None)

    async def _work(self, name: str, workload: Workload, number: int) -> None:
        client = self._client(name, number, workload.client_type)
        while True:
            await workload.step(client)
            await client.pause()

    async def _inject_faults(self, audit: Audit) -> None:
        settings, client = self._settings, self._client("operator", 0)
        deadline = self._recorder.now() + settings.seconds
        await asyncio.sleep(min(REST_S, settings.seconds) if settings.faults else settings.seconds)
        for number, kind in enumerate(_schedule(settings)):
            if not settings.rounds and self._recorder.now() >= deadline:
                return
            rng = Random(f"{settings.seed} {number}")
            await self._inject(kind, Nemesis(self._testbed, client, audit, rng))
            await asyncio.sleep(REST_S)

    async def _inject(self, kind: str, nemesis: Nemesis) -> None:
        start = self._recorder.now()
        detail = "unfinished"
        ended = None
        try:
            detail = await FAULTS[kind].inject(nemesis)
            ended = self._recorder.now()
            await self._testbed.recover()
        except Unavailable:  # it could not list the regions to choose from
            detail = ""
        finally:
            if detail:
                now = self._recorder.now()
                outage = 0 if FAULTS[kind].spares_majority else round((ended or now) - start, 6)
                self._recorder.add(Fault(kind, start, now, detail, outage))
                self._progress(f"{kind}: {detail}")

    def _client(self, name: str, number: int, client_type: type[Client] = Client) -> Client:
        client = client_type(name, number, self._testbed, self._recorder)
        self._clients.push_async_callback(client.close)
        return client

    def _spawn(self, coroutine: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(coroutine)
        task.add_done_callback(self._on_done)
        self._tasks.append(task)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) and not self._ended.done():
            self._ended.set_exception(error)

    def _progress(self, text: str) -> None:
        recorder = self._recorder
        self._show(f"{recorder.now():5.0f} s {recorder.operations:9,} operations  {text}")


def _schedule(settings: Settings) -> Iterator[str]:
    """Yield each kind of fault once per round, in an order that depends only on the seed."""
    rng = Random(settings.seed)
    if settings.faults:
        for _ in range(settings.rounds) if settings.rounds else count():
            yield from rng.sample(settings.faults, len(settings.faults))


async def _cancel(tasks: list[asyncio.Task[None]]) -> None:
    """Cancel repeatedly, because a task's cleanup may wait for a cluster that is down."""
    while running := [task for task in tasks if task.cancel()]:
        await asyncio.wait(running, timeout=POLL_S)


def _describe(error: Exception) -> str:
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return str(error) if isinstance(error, RunError) else f"the run failed with {error!r}"
