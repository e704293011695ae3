"""A store of some nodes on this machine: started, loaded, measured and removed by a benchmark."""

import json
import os
import shutil
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Self, TypeVar

from ...cluster.testing import free_base_port
from ...config import NodeAddress, local_nodes
from ..tally import LoadResult

STOP_S = 10.0
START_S = 30.0
EXTRA_S = 60.0
POLL_S = 0.02
TICK_S = 1 / os.sysconf("SC_CLK_TCK")

END_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL", "--"] if shutil.which("setpriv") else []
"""Before a command: its process is killed when this one ends, for whatever reason."""

ENVIRONMENT = {name: os.environ[name] for name in os.environ if name != "PYTHONDONTWRITEBYTECODE"}
"""Python may keep compiled modules, as it does for users."""

ALL_OPS = ("put", "get", "watch", "keepalive")
"""What the loads of Kvorum and etcd have in common."""

Command = list[str]
Found = TypeVar("Found")


class Load(NamedTuple):
    """The operations that a store is asked for."""

    op: str
    clients: int
    conns: int
    value_bytes: int
    keys: int
    total: int = 0  # or, if 0:
    seconds: float = 0.0
    timeout_s: float = 30.0
    read_level: str = "linearizable"

    def arguments(self, endpoints: Iterable[str]) -> Command:
        """The options that bench.load and etcdload have in common."""
        length = ["--total", self.total] if self.total else ["--seconds", self.seconds]
        options = [
            *("--json", "--op", self.op, *length),
            *("--clients", self.clients, "--conns", self.conns),
            *("--value-bytes", self.value_bytes, "--keys", self.keys),
            *("--timeout", self.timeout_s, "--read-level", self.read_level),
            *("--endpoints", ",".join(endpoints)),
        ]
        return [str(option) for option in options]


class SystemFailed(SystemExit):
    """A store or its load failed; if nobody catches it, the benchmark ends with its sentence."""


class System(ABC):
    """One store; its data is removed when it is closed."""

    name = ""
    ops: tuple[str, ...] = ("put", "get")  # that it can be compared with
    needs_retries = False
    """Whether its clients need a short timeout to leave a node that does not answer."""
    background_s = 0.0
    """After its last write, the time in which background work may still disturb other stores."""

    def __init__(self, count: int = 3) -> None:
        self.nodes = local_nodes(free_base_port(count), count)
        self.names = tuple(node.name for node in self.nodes)
        self._temporary = tempfile.TemporaryDirectory(prefix=f"bench-{self.name}-")
        self.directory = Path(self._temporary.name)
        for node in self.nodes:
            self.data_directory(node).mkdir(mode=0o700)
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._written_at = float("-inf")

    @abstractmethod
    def command(self, node: NodeAddress) -> Command:
        """Starts a node, with its data in data_directory()."""

    @abstractmethod
    def load_command(self, load: Load, *, nodes_fail: bool = False) -> Command:
        """Runs a load; if nodes will fail, its clients must use all nodes."""

    @abstractmethod
    def leader(self) -> str:
        """The name of the leader, once there is one."""

    @property
    def environment(self) -> Mapping[str, str]:
        """The environment variables of its nodes and loads."""
        return ENVIRONMENT

    def data_directory(self, node: NodeAddress) -> Path:
        """The directory for the data of a node."""
        return self.directory / node.name

    def parse_result(self, output: str, load: Load) -> LoadResult:  # noqa: ARG002 - Redis needs it
        """The result that a load printed."""
        try:
            result: LoadResult = json.loads(output)
        except ValueError:
            raise SystemFailed(f"the load of {self.name} failed; {self.last_log_line()}") from None
        return result

    def start_all(self) -> None:
        """Start every node."""
        for node in self.nodes:
            with (self.directory / f"{node.name}.log").open("ab") as log:
                self._processes[node.name] = subprocess.Popen(  # noqa: S603 - ours, or Debian's
                    END_WITH_PARENT + self.command(node),
                    cwd=self.directory,  # where no config.yaml is that another version wrote
                    env=self.environment,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )

    def wait_until_ready(self) -> None:
        """Return when a write succeeds."""
        self.run(Load("put", 1, 1, 16, 1, total=1, timeout_s=START_S))

    def run(self, load: Load) -> LoadResult:
        """Run a load; the result includes the CPU time of the nodes."""
        cpu_s, timeout_s = self.cpu_s(), load.seconds + load.total / 100 + EXTRA_S
        with self.running_load(load) as process:
            try:
                output, _ = process.communicate(timeout=timeout_s)
            except subprocess.TimeoutExpired:
                raise SystemFailed(
                    f"the load of {self.name} did not end in {timeout_s:g} s"
                ) from None
        if load.op not in ("get", "keepalive"):
            self._written_at = time.monotonic()
        result = self.parse_result(output, load)
        per_10k = 1e4 / max(1, result["ops"])
        result["cpu_s_per_10k"] = (self.cpu_s() - cpu_s) * per_10k
        if "client_cpu_s" in result:
            result["client_cpu_s_per_10k"] = result["client_cpu_s"] * per_10k
        return result

    @contextmanager
    def running_load(
        self, load: Load, *, nodes_fail: bool = False
    ) -> Iterator[subprocess.Popen[str]]:
        """The process of a load; SIGINT ends it early, and it still prints its result."""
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
        """Return when the background work after its last write is done."""
        time.sleep(max(0.0, self._written_at + self.background_s - time.monotonic()))

    def kill(self, *names: str) -> None:
        """Kill nodes with SIGKILL."""
        for name in names:
            self._processes[name].kill()
        for name in names:
            self._processes[name].wait(STOP_S)

    def cpu_s(self) -> float:
        """The CPU time of all running nodes so far."""
        return sum(cpu_seconds(process.pid) for process in self._processes.values())

    def resident_bytes(self) -> int:
        """The memory of the largest node."""
        return max(resident_bytes(process.pid) for process in self._processes.values())

    def disk_bytes(self) -> int:
        """The disk space of all nodes, with preallocated space."""
        return sum(disk_bytes(self.data_directory(node)) for node in self.nodes)

    def last_log_line(self) -> str:
        """The last line that the first node printed."""
        lines = (self.directory / f"{self.names[0]}.log").read_text(errors="replace").splitlines()
        return lines[-1] if lines else "it printed nothing"

    def close(self) -> None:
        """Kill all nodes and remove their data."""
        self.kill(*self._processes)
        self._temporary.cleanup()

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


def output_of(*command: str) -> str:
    """What a short command prints."""
    done = subprocess.run(command, capture_output=True, text=True, check=True)  # noqa: S603 - ours
    return done.stdout.strip()


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process without its children; 0 if it has ended."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return 0.0
    fields = stat.rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) * TICK_S


def resident_bytes(pid: int) -> int:
    """The resident memory of a process, mapped files included; 0 if it has ended."""
    try:
        pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    except OSError:
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE")


def disk_bytes(directory: Path) -> int:
    """The disk space of all files in a directory, without holes."""
    blocks = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # it was removed meanwhile
            blocks += path.stat().st_blocks
    return blocks * 512


def until(look: Callable[[], Found | None], what: str, timeout_s: float = START_S) -> Found:
    """Call `look` until it finds something; SystemFailed if that takes too long."""
    deadline = time.monotonic() + timeout_s
    while not (found := look()):
        if time.monotonic() > deadline:
            raise SystemFailed(f"not within {timeout_s:g} s: {what}")
        time.sleep(POLL_S)
    return found
