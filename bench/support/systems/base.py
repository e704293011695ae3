"""The base class for a benchmarked system, which runs as local processes."""

import json
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple, Self

from ....cluster.testing import reserve_ports
from ....config import NodeAddress, local_nodes
from ....loadgen.measurements import LoadResult
from ..processes import (
    END_WITH_PARENT,
    ENVIRONMENT,
    EXTRA_S,
    START_S,
    STOP_S,
    Command,
    SystemFailed,
    cpu_seconds,
    disk_bytes,
    resident_bytes,
)

NODES = 3
VALUE_BYTES = 256


class Load(NamedTuple):
    """The parameters of one run of a load generator."""

    op: str
    clients: int
    conns: int
    value_bytes: int
    keys: int
    total: int = 0  # the number of operations, or 0 to run for `seconds`
    seconds: float = 0.0
    timeout_s: float = 30.0
    idle_watches: int = 0
    is_python: bool = False  # the clients are the tasks of one Python process

    def arguments(self, endpoints: Iterable[str]) -> Command:
        """Return this workload as command-line options for the Python or the Go load generator."""
        length = ["--total", self.total] if self.total else ["--seconds", self.seconds]
        options = [
            *("--json", "--op", self.op, *length),
            *("--clients", self.clients, "--conns", self.conns),
            *("--value-bytes", self.value_bytes, "--keys", self.keys),
            *("--timeout", self.timeout_s),
            *("--endpoints", ",".join(endpoints)),
        ]
        if self.idle_watches:
            options += ["--idle-watches", self.idle_watches]
        return [str(option) for option in options]


class System(ABC):
    """Base class for a local cluster of a system to benchmark, such as Kvorum or etcd.

    As a context manager, it starts the nodes on entry and deletes their data on exit.
    """

    name = ""
    needs_retries = False
    """Whether clients need a short timeout to fail over from an unresponsive node."""
    background_s = 0.0
    """For how many seconds after a write the system may keep flushing in the background."""

    def __init__(self) -> None:
        self._ports = ExitStack()
        self.nodes = local_nodes(reserve_ports(NODES, self._ports), NODES)
        self.names = tuple(node.name for node in self.nodes)
        self._temporary = tempfile.TemporaryDirectory(prefix=f"bench-{self.name}-")
        self.directory = Path(self._temporary.name)
        for node in self.nodes:
            self.data_directory(node).mkdir(mode=0o700)
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._written_at = float("-inf")

    @abstractmethod
    def command(self, node: NodeAddress) -> Command:
        """Return the command that runs a node, with its data in `data_directory()`."""

    @abstractmethod
    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:
        """Return the command line that runs the load generator.

        `nodes_fail` means that the benchmark will kill nodes, so the load generator must be able to
        fail over.
        """

    @abstractmethod
    def leader(self) -> str:
        """Wait for a leader and return its name."""

    @property
    def environment(self) -> Mapping[str, str]:
        """The environment of the nodes and the load generator."""
        return ENVIRONMENT

    def supports(self, load: Load) -> bool:  # noqa: ARG002 - subclasses use it
        """Return whether this system has a load generator for a workload."""
        return True

    def data_directory(self, node: NodeAddress) -> Path:
        """Return a node's data directory."""
        return self.directory / node.name

    def parse_result(self, output: str) -> LoadResult:
        """Parse the load generator's output."""
        try:
            result: LoadResult = json.loads(output)
        except ValueError:
            raise SystemFailed(f"the {self.name} load failed; {self.last_log_line()}") from None
        return result

    def start_all(self) -> None:
        """Start every node."""
        for node in self.nodes:
            self.start(node)

    def start(self, node: NodeAddress, prefix: Iterable[str] = ()) -> None:
        """Start or restart one node. `prefix` is a command that runs the node's."""
        with (self.directory / f"{node.name}.log").open("ab") as log:
            self._processes[node.name] = subprocess.Popen(  # noqa: S603 - a trusted command
                [*END_WITH_PARENT, *prefix, *self.command(node)],
                cwd=self.directory,  # avoids picking up a stray ./config.yaml
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def wait_until_ready(self) -> None:
        """Wait until a write succeeds."""
        self.run(Load("put", 1, 1, 16, 1, total=1, timeout_s=START_S))

    def run(self, load: Load) -> LoadResult:
        """Run the load generator, and return its result together with the nodes' CPU time."""
        cpu_s, timeout_s = self.cpu_s(), load.seconds + load.total / 100 + EXTRA_S
        with self.running_load(load) as process:
            try:
                output, _ = process.communicate(timeout=timeout_s)
            except subprocess.TimeoutExpired:
                raise SystemFailed(
                    f"the {self.name} load did not finish within {timeout_s:g} s"
                ) from None
        if load.op not in ("get", "keepalive"):
            self._written_at = time.monotonic()
        result = self.parse_result(output)
        per_10k = 1e4 / max(1, result["ops"])
        result["cpu_s_per_10k"] = (self.cpu_s() - cpu_s) * per_10k
        if "client_cpu_s" in result:
            result["client_cpu_s_per_10k"] = result["client_cpu_s"] * per_10k
        return result

    @contextmanager
    def running_load(
        self, load: Load, *, nodes_fail: bool = False
    ) -> Iterator[subprocess.Popen[str]]:
        """Run the load generator as a background process during a `with` block.

        Send SIGINT to the process to make it stop early and print its result.
        """
        command = self.load_command(load, nodes_fail=nodes_fail) + ["--announce"] * nodes_fail
        process = subprocess.Popen(  # noqa: S603 - our own command
            END_WITH_PARENT + command,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
        )
        with process:  # closes the pipe
            try:
                yield process
            finally:
                process.kill()

    def wait_until_idle(self) -> None:
        """Sleep until `background_s` seconds after the last write, to let disk flushes end."""
        time.sleep(max(0.0, self._written_at + self.background_s - time.monotonic()))

    def kill(self, *names: str) -> None:
        """Kill nodes with SIGKILL."""
        for name in names:
            self._processes[name].kill()
        for name in names:
            self._processes[name].wait(STOP_S)

    def pids(self) -> list[int]:
        """Return the IDs of the server processes."""
        return [process.pid for process in self._processes.values()]

    def cpu_s(self) -> float:
        """Return the total CPU time of the running nodes."""
        return sum(map(cpu_seconds, self.pids()))

    def resident_bytes(self) -> int:
        """Return the resident memory, in bytes, of the node that uses the most."""
        return max(resident_bytes(process.pid) for process in self._processes.values())

    def disk_bytes(self) -> int:
        """Return the disk space used by all nodes, including preallocated space."""
        return sum(disk_bytes(self.data_directory(node)) for node in self.nodes)

    def last_log_line(self) -> str:
        """Return the last line of the first node's log."""
        lines = (self.directory / f"{self.names[0]}.log").read_text(errors="replace").splitlines()
        return lines[-1] if lines else "the node's log is empty"

    def close(self) -> None:
        """Kill all nodes and remove their data."""
        self.kill(*self._processes)
        self._temporary.cleanup()
        self._ports.close()

    def __enter__(self) -> Self:
        try:
            self.start_all()
            self.wait_until_ready()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
