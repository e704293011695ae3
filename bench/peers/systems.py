"""The compared systems, each used through the libraries that a Python application would choose.

Clients are created in forked processes, so that no round inherits another's connections.
"""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import partial
from importlib import import_module, metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple

from ...cluster.embedded import api
from ...cluster.handle import ClusterHandle, Selector
from ...cluster.operations.processes import shut_down
from ...cluster.testing import reserve_ports
from ...config import local_nodes
from ...jobs import AsyncQueue, Queue
from ..support.processes import END_WITH_PARENT, STOP_S, run_command, until
from ..support.turns import supervisor_of
from .job import handle_job, run_job

TASKS = 32
TIMEOUT_S = 60.0

SEARCH_PATH = os.pathsep.join(
    [
        str(Path(sys.executable).parent),
        os.environ.get("PATH", ""),
        *map(str, Path("/usr/lib/postgresql").glob("*/bin")),
    ]
)

Locker = Callable[[], AbstractContextManager[object]]


class Store(NamedTuple):
    """A connected key-value client."""

    put: Callable[[str, bytes], object]
    get: Callable[[str], object]


class Producer(NamedTuple):
    """A connected client that adds jobs to one queue."""

    put: Callable[[bytes], object]
    put_many: Callable[[list[bytes]], object]


class Peer(ABC):
    """A system that syncs every write, with its data in `directory`."""

    programs: tuple[str, ...] = ()
    libraries: tuple[str, ...] = ()
    work_concurrently: Callable[[str], None] | None = None
    """Like `work`, but with many jobs in flight on one event loop."""
    work_in_child: Callable[[str], None] | None = None
    """Like `work`, but with the jobs in a child process."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.pids: list[int] = []  # of its servers

    @classmethod
    def install_hint(cls) -> str:
        """Return what is missing, or an empty string if everything is installed."""
        programs = [name for name in cls.programs if not shutil.which(name, path=SEARCH_PATH)]
        libraries = [name for name in cls.libraries if not find_spec(name)]
        steps = []
        if programs:
            steps.append(f"put {' and '.join(programs)} on the PATH")
        if libraries:
            steps.append(f"run `pip install {' '.join(libraries)}`")
        return ", and ".join(steps)

    def versions(self) -> list[str]:
        return [f"{name} {metadata.version(name)}" for name in self.libraries]

    def start(self, cleanup: ExitStack) -> None:  # noqa: ARG002 - for the servers
        """Start the server, if there is one, and load the libraries before the first fork."""
        self.directory.mkdir()
        self.modules: dict[str, Any] = {name: import_module(name) for name in self.libraries}

    @abstractmethod
    def store(self) -> Store: ...

    @abstractmethod
    def locker(self, name: str) -> Locker: ...

    @abstractmethod
    def producer(self, queue: str) -> Producer: ...

    @abstractmethod
    def work(self, queue: str) -> None:
        """Pass each job of a queue to `run_job`, until the process is killed."""

    def _serve(self, cleanup: ExitStack, command: list[str], **options: Any) -> None:  # noqa: ANN401
        log = cleanup.enter_context(self.directory.with_suffix(".log").open("wb"))
        server = subprocess.Popen(  # noqa: S603 - a trusted command
            END_WITH_PARENT + command, stdout=log, stderr=log, cwd=self.directory, **options
        )
        self.pids.append(server.pid)
        cleanup.callback(server.wait, STOP_S)
        cleanup.callback(server.send_signal, signal.SIGINT)


class Kvorum(Peer):
    """`kvorum.open`, with its default settings."""

    def versions(self) -> list[str]:
        return ["kvorum.open"]

    def start(self, cleanup: ExitStack) -> None:
        super().start(cleanup)
        self._db = api.open(self.directory, timeout=TIMEOUT_S)
        cleanup.callback(shut_down, ClusterHandle.select(Selector(data=self.directory)))
        cleanup.enter_context(self._db)
        self.pids.append(supervisor_of(self.directory))

    def store(self) -> Store:
        return Store(self._db.put, self._db.get)

    def locker(self, name: str) -> Locker:
        return partial(self._db.lock, name)

    def producer(self, queue: str) -> Producer:
        jobs = Queue(self._db, queue)
        return Producer(jobs.put, jobs.put_many)

    def work(self, queue: str) -> None:
        Queue(self._db, queue).work(handle_job)

    def work_in_child(self, queue: str) -> None:
        Queue(self._db, queue).work(handle_job, processes=True)

    def work_concurrently(self, queue: str) -> None:
        async def handle(job: Any) -> None:  # noqa: ANN401 - an AsyncJob
            run_job(job.value)

        async def main() -> None:
            async with api.open_async(self.directory, timeout=TIMEOUT_S) as db:
                await AsyncQueue(db, queue).work(handle, concurrency=TASKS)

        asyncio.run(main())


class Redis(Peer):
    """Redis with `appendfsync always`, redis-py's lock, and RQ without forks or results."""

    programs = ("redis-server",)
    libraries = ("redis", "rq")

    def versions(self) -> list[str]:
        version = run_command(_find("redis-server"), "--version").partition("v=")[2].split()[0]
        return [f"Redis {version}", *super().versions()]

    def start(self, cleanup: ExitStack) -> None:
        super().start(cleanup)
        self._port = _reserve_port(cleanup)
        options = ["--bind", "127.0.0.1", "--port", str(self._port), "--save", ""]
        options += ["--appendonly", "yes", "--appendfsync", "always"]
        self._serve(cleanup, [_find("redis-server"), *options])
        until(partial(_connects, self._connect, self.modules["redis"].RedisError), "Redis starts")

    def store(self) -> Store:
        client = self._connect()
        return Store(client.set, client.get)

    def locker(self, name: str) -> Locker:
        return partial(self._connect().lock, name, timeout=10, sleep=0.001)

    def producer(self, queue: str) -> Producer:
        jobs = self.modules["rq"].Queue(queue, connection=self._connect())
        prepare = partial(jobs.prepare_data, run_job, result_ttl=0)
        return Producer(
            partial(jobs.enqueue, run_job, result_ttl=0),
            lambda values: jobs.enqueue_many([prepare((value,)) for value in values]),
        )

    def work(self, queue: str) -> None:
        worker = self.modules["rq"].SimpleWorker([queue], connection=self._connect())
        worker.work(logging_level="ERROR")

    def _connect(self) -> Any:  # noqa: ANN401 - an optional library
        client = self.modules["redis"].Redis("127.0.0.1", self._port)
        client.ping()
        return client


class SQLite(Peer):
    """diskcache and huey in the client's process, with a WAL and `synchronous=FULL`."""

    libraries = ("diskcache", "huey")

    def store(self) -> Store:
        cache = self._cache()
        return Store(cache.set, cache.get)

    def locker(self, name: str) -> Locker:
        return partial(self.modules["diskcache"].Lock, self._cache(), name, expire=10)

    def producer(self, queue: str) -> Producer:
        _, task = self._huey(queue)
        return Producer(task, task.map)

    def work(self, queue: str) -> None:
        huey, _ = self._huey(queue)
        huey.create_consumer(periodic=False, initial_delay=0.01, max_delay=0.01).run()

    def _cache(self) -> Any:  # noqa: ANN401 - an optional library
        return self.modules["diskcache"].Cache(self.directory / "cache", sqlite_synchronous=2)

    def _huey(self, queue: str) -> tuple[Any, Any]:
        file = str(self.directory / f"{queue}.db")
        options = {"results": False, "fsync": True, "timeout": TIMEOUT_S}
        huey = self.modules["huey"].SqliteHuey(queue, filename=file, **options)
        return huey, huey.task()(run_job)


class Postgres(Peer):
    """Postgres with its default settings: a table, advisory locks and PgQueuer."""

    programs = ("initdb", "postgres")
    libraries = ("psycopg", "asyncpg", "pgqueuer")

    def versions(self) -> list[str]:
        version = run_command(_find("postgres"), "--version").split()[2]
        return [f"Postgres {version}", *super().versions()]

    def start(self, cleanup: ExitStack) -> None:
        super().start(cleanup)
        user = None if os.geteuid() else "nobody"  # Postgres refuses to run as root
        if user:
            self.directory.parent.chmod(0o711)
            shutil.chown(self.directory, user)
        create = [_find("initdb"), "--auth=trust", "--username=bench", "--no-sync", "."]
        subprocess.run(create, cwd=self.directory, user=user, stdout=subprocess.DEVNULL, check=True)  # noqa: S603
        port = _reserve_port(cleanup)
        self._url = f"postgresql://bench@127.0.0.1:{port}/postgres"
        options = ["-D", ".", "-h", "127.0.0.1", "-p", str(port), "-k", ""]
        self._serve(cleanup, [_find("postgres"), *options], user=user)
        until(partial(_connects, self._connect, self.modules["psycopg"].Error), "Postgres starts")
        with self._connect() as connection:
            connection.execute("CREATE TABLE kv (key text PRIMARY KEY, value bytea)")

        async def install() -> None:
            connection = await self.modules["asyncpg"].connect(self._url)
            await self._queries(connection).install()
            await connection.close()

        asyncio.run(install())

    def store(self) -> Store:
        execute = self._connect().execute
        put = (
            "INSERT INTO kv VALUES (%s, %s) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
        )
        return Store(
            lambda key, value: execute(put, (key, value)),
            lambda key: execute("SELECT value FROM kv WHERE key = %s", (key,)).fetchone()[0],
        )

    def locker(self, name: str) -> Locker:
        execute = self._connect().execute

        @contextmanager
        def locked() -> Iterator[None]:
            execute("SELECT pg_advisory_lock(hashtext(%s))", (name,))
            yield
            execute("SELECT pg_advisory_unlock(hashtext(%s))", (name,))

        return locked

    def producer(self, queue: str) -> Producer:
        run = asyncio.new_event_loop().run_until_complete
        queries = self._queries(run(self.modules["asyncpg"].connect(self._url)))
        return Producer(
            lambda value: run(queries.enqueue(queue, value)),
            lambda values: run(queries.enqueue([queue] * len(values), values, [0] * len(values))),
        )

    def work(self, queue: str) -> None:
        async def handle(job: Any) -> None:  # noqa: ANN401 - an optional library
            run_job(job.payload)

        async def main() -> None:
            queries = self._queries(await self.modules["asyncpg"].connect(self._url))
            manager = self.modules["pgqueuer"].QueueManager(queries)
            manager.entrypoint(queue)(handle)
            await manager.run()

        asyncio.run(main())

    work_concurrently = work

    def _connect(self) -> Any:  # noqa: ANN401 - an optional library
        return self.modules["psycopg"].connect(self._url, autocommit=True)

    def _queries(self, connection: object) -> Any:  # noqa: ANN401 - an optional library
        pgqueuer = self.modules["pgqueuer"]
        return pgqueuer.Queries(pgqueuer.AsyncpgDriver(connection))


PEERS: dict[str, type[Peer]] = {
    peer.__name__.lower(): peer for peer in (Kvorum, Redis, SQLite, Postgres)
}


def _find(program: str) -> str:
    return shutil.which(program, path=SEARCH_PATH) or program


def _reserve_port(cleanup: ExitStack) -> int:
    return local_nodes(reserve_ports(1, cleanup), 1)[0].client_port


def _connects(connect: Callable[[], Any], error: type[Exception]) -> bool:
    try:
        with closing(connect()):
            return True
    except error:
        return False
