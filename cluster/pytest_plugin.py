"""Pytest fixtures for applications that use Kvorum. Installing the package registers them.

Kvorum itself is imported only when a fixture is used, so unrelated test runs do not pay for it.
"""

import json
import os
import select
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest

if TYPE_CHECKING:
    from ..client import AsyncClerk, Clerk
    from .testing import Cluster

TIMEOUT_S = 30.0


class EtcdServer(NamedTuple):
    """The address of the server that the `kvorum_etcd` fixture runs."""

    host: str
    port: int

    @property
    def endpoint(self) -> str:
        """The address as `host:port`."""
        return f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        """The address as `http://host:port`."""
        return f"http://{self.endpoint}"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the `kvorum_nodes` ini option."""
    # From version 9, pytest checks the type of a value in `[tool.pytest]`.
    value_type: Any = None  # a string, which is all that earlier versions need
    if pytest.version_tuple >= (9, 2):
        value_type = int | str
    elif pytest.version_tuple >= (9, 0):  # these accept no union
        value_type = "int"
    parser.addini("kvorum_nodes", "The number of nodes in kvorum_cluster.", value_type, default="3")


@pytest.fixture(scope="session")
def _kvorum_idle_clusters() -> Iterator[list["Cluster"]]:
    clusters: list[Cluster] = []
    yield clusters
    for cluster in clusters:
        cluster.stop()


@pytest.fixture
def kvorum_cluster(
    _kvorum_idle_clusters: list["Cluster"],
    pytestconfig: pytest.Config,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator["Cluster"]:
    """A running local Kvorum cluster that contains no keys, named keyspaces or leases.

    During the test, every clerk that was given no endpoints or comes from `kvorum.open` uses it,
    even one that was created earlier, and `KVORUM_ENDPOINTS` points to it. Tests may kill and pause
    its nodes. It is reused between tests where possible, so revisions do not start at 1.
    """
    from ..platforms import check_platform  # noqa: PLC0415

    check_platform()
    from ..client import Target  # noqa: PLC0415
    from ..client.base import default_links  # noqa: PLC0415
    from .embedded.api import TEST_ENDPOINTS  # noqa: PLC0415
    from .testing import Cluster  # noqa: PLC0415

    idle = _kvorum_idle_clusters
    cluster = idle.pop() if idle else Cluster(int(pytestconfig.getini("kvorum_nodes")))
    monkeypatch.setenv("KVORUM_ENDPOINTS", ",".join(cluster.endpoints))
    monkeypatch.setenv(TEST_ENDPOINTS, " ".join(cluster.endpoints))
    for name in ("KVORUM_USER", "KVORUM_PASSWORD", "KVORUM_PUBLIC_KEY"):  # of the real cluster
        monkeypatch.delenv(name, raising=False)
    with ExitStack() as redirections:
        redirections.enter_context(_own_fork_server())
        for each in list(default_links):
            if not each.transport.is_closed:
                redirections.enter_context(each.redirect(Target(cluster.endpoints)))
        yield cluster
    if _reset(cluster):
        idle.append(cluster)
    else:
        cluster.stop()


@pytest.fixture
def kvorum_clerk(kvorum_cluster: "Cluster") -> Iterator["Clerk"]:
    """A `Clerk` that is connected to `kvorum_cluster`."""
    with kvorum_cluster.clerk(TIMEOUT_S) as clerk:
        yield clerk


@pytest.fixture
def kvorum_async_clerk(kvorum_cluster: "Cluster") -> Iterator["AsyncClerk"]:
    """An `AsyncClerk` that is connected to `kvorum_cluster`."""
    # A clerk belongs to no event loop, so a plain fixture works with every asyncio plugin.
    with closing(kvorum_cluster.async_clerk(TIMEOUT_S)) as clerk:
        yield clerk


@pytest.fixture
def kvorum_etcd() -> Iterator[EtcdServer]:
    """A new, empty server for etcd clients, with the attributes host, port, endpoint and url."""
    from ..platforms import check_platform  # noqa: PLC0415

    check_platform()
    from ..platforms.processes import child_options  # noqa: PLC0415
    from .handle import Selector  # noqa: PLC0415

    command = Selector().command("etcd", "serve", "--json", "--log-level=warn")
    command += ["--listen-client-urls=http://127.0.0.1:0", f"--supervisor={os.getpid()}"]
    variables = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
    with (
        TemporaryDirectory(prefix="kvorum-") as data,
        subprocess.Popen(  # noqa: S603 - our own command
            [*command, f"--data-dir={data}"],
            stdout=subprocess.PIPE,
            env=variables,
            **child_options(),
        ) as process,
    ):
        try:
            assert process.stdout
            readable, _, _ = select.select([process.stdout], [], [], TIMEOUT_S)
            result = json.loads(process.stdout.readline() or "{}") if readable else {}
            if not result.get("done"):
                pytest.fail(f"kvorum_etcd did not start: {result.get('message', 'no response')}")
            yield EtcdServer("127.0.0.1", int(result["urls"][0].rpartition(":")[2]))
        finally:
            process.terminate()


@contextmanager
def _own_fork_server() -> Iterator[None]:
    """Give `multiprocessing` a new fork server for one test. It starts only if it is used.

    A fork server's children inherit its environment and its preloaded clerks. Those of a server
    that began before the test would therefore use the real cluster.
    """
    from multiprocessing import forkserver  # noqa: PLC0415

    server: Any = forkserver.ForkServer()
    shared: Any = forkserver._forkserver  # noqa: SLF001 - it has no public name
    server.set_forkserver_preload(shared._preload_modules)  # noqa: SLF001
    with pytest.MonkeyPatch.context() as patch:
        for name in ("connect_to_new_process", "ensure_running", "set_forkserver_preload"):
            patch.setattr(forkserver, name, getattr(server, name))
        yield

    def stop() -> None:
        with suppress(FileNotFoundError):  # `multiprocessing` removes the socket at exit
            server._stop()  # noqa: SLF001

    # Stopping waits for the server's children, and the test may have left a pool running.
    threading.Thread(target=stop, name="kvorum-fork-server", daemon=True).start()


def _reset(cluster: "Cluster") -> bool:
    """Delete all keys, keyspaces and leases, so that the next test can reuse the cluster.

    Returns False if it cannot be reused: a node is down, or the test changed the membership,
    authentication or alarms.
    """
    from ..client import KvorumError, op  # noqa: PLC0415

    try:
        with cluster.clerk(TIMEOUT_S) as clerk:
            admin, statuses = clerk.admin, clerk.admin.statuses(cluster.endpoints).values()
            voters = len(cluster.names)
            if not all(status and len(status.members) == voters for status in statuses):
                return False
            if admin.is_auth_enabled() or admin.users() or admin.roles() or admin.alarms():
                return False
            clerk.batch(map(op.revoke, clerk.leases()))
            for space in clerk.spaces():
                clerk.drop_space(space.name)  # waits until a sharded space is gone
            clerk.delete_prefix("")
    except KvorumError:
        return False
    return True
