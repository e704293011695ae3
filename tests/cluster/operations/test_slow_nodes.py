"""The commands tell a slow node from one that is down, and bulk work outlasts a slow spell."""

import json
import math
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from random import Random

import pytest

from kvorum import Clerk, KvorumError, op
from kvorum.client import Target
from kvorum.client.target import TIMEOUT_S
from kvorum.cluster.doctor.probes import PROBE_S, heartbeat_times_ms
from kvorum.cluster.handle import ClusterHandle, Selector
from tests.cluster.harness.deployment import COMMAND_S, Deployment
from tests.support.needs import needs_proc
from tests.support.waiting import pause, until

pytestmark = pytest.mark.exhaustive

SPACE = "--space", "orders"

CPU_SHARE = 0.2
PERIOD_S = 0.1


class Site(Deployment):
    """A deployment whose commands can also run as processes of their own."""

    def pids(self) -> list[int]:
        reports = ClusterHandle.select(Selector(data=self.directory / "data")).reports()
        return [report.pid for report in reports.values() if report.pid]

    def spawn(self, program: str, *words: str) -> subprocess.Popen[str]:
        """Start `kvorum` or `clerk`. Its standard error goes to its standard output."""
        command = [str(Path(sys.executable).with_name(program)), *words]
        return subprocess.Popen(
            command, cwd=self.directory, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )

    def output(self, program: str, *words: str) -> tuple[int, str]:
        process = self.spawn(program, *words)
        text, _ = process.communicate()
        return process.returncode, text

    def write_export(self, keys: int) -> None:
        random = Random(1)
        with (self.directory / "keys.jsonl").open("w") as file:
            for _ in range(keys):
                line = {"key": random.randbytes(8).hex(), "value": random.randbytes(128).hex()}
                print(json.dumps(line), file=file)


@pytest.fixture
def site(tmp_path) -> Iterator[Site]:
    """Three nodes with the default settings, and a sharded space."""
    with closing(Site(tmp_path)) as site:
        site.up()
        with site.clerk() as clerk:
            clerk.create_space("orders", sharded=True)
            clerk.space("orders").count()
        yield site


def send_signal(pids: list[int], number: signal.Signals) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@contextmanager
def frozen(pids: list[int]) -> Iterator[None]:
    """Stop processes without their supervisor's knowledge. Their ports still accept connections."""
    send_signal(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        send_signal(pids, signal.SIGCONT)


@contextmanager
def repeating(action: Callable[[], object], interval_s: float) -> Iterator[None]:
    is_done = threading.Event()

    def repeat() -> None:
        while not is_done.wait(interval_s):
            action()

    with ThreadPoolExecutor(1) as pool:
        repetitions = pool.submit(repeat)
        try:
            yield
        finally:
            is_done.set()
        repetitions.result()


class CpuLimit:
    """Stops a process while it has used more than its share of a core, as a container does."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._allowed_s = math.inf
        self._checked_at = time.monotonic()

    def enforce(self) -> None:
        with suppress(OSError):  # the process has exited
            fields = Path(f"/proc/{self._pid}/stat").read_text().rpartition(")")[2].split()
            user_ticks, system_ticks = map(int, fields[11:13])
            used_s = (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")
            now = time.monotonic()
            earned_s = CPU_SHARE * (now - self._checked_at)
            self._allowed_s = min(self._allowed_s + earned_s, used_s + CPU_SHARE * PERIOD_S)
            self._checked_at = now
            os.kill(self._pid, signal.SIGSTOP if used_s > self._allowed_s else signal.SIGCONT)


@contextmanager
def starved(site: Site) -> Iterator[None]:
    """Limit the processor time of all nodes, including those that start meanwhile."""
    limits: dict[int, CpuLimit] = {}

    def find_nodes() -> None:
        nonlocal limits
        limits = {pid: CpuLimit(pid) for pid in site.pids()} | limits

    def enforce() -> None:
        for limit in limits.values():
            limit.enforce()

    find_nodes()
    try:
        with repeating(find_nodes, 1), repeating(enforce, PERIOD_S / 4):
            yield
    finally:
        send_signal(list(limits), signal.SIGCONT)


def test_the_commands_wait_for_nodes_that_answer_seconds_late(site):
    endpoint = f"--endpoints=127.0.0.1:{site.base_port + 1}"
    pids = site.pids()

    def stall() -> None:
        with frozen(pids):
            pause(2.4)

    with repeating(stall, 0.6):
        assert "3 of 3 nodes up" in site.output("kvorum", "status")[1]
        assert "3 of 3 nodes up" in site.output("kvorum", "status", endpoint)[1]
        assert "unreachable" not in site.output("clerk", "status")[1]
        for region in json.loads(site.run("region", "list", "--json"))["regions"]:
            assert region["peer_states"] == ["voter"] * 3


def test_doctor_waits_for_the_heartbeat_replies_of_a_slow_follower(site):
    with site.clerk() as clerk:
        statuses = clerk.admin.statuses(timeout=COMMAND_S)
    by_role = {status.role: (endpoint, status) for endpoint, status in statuses.items()}
    leader, _ = by_role["leader"]
    _, follower = by_role["follower"]

    with ThreadPoolExecutor(1) as pool, frozen([follower.pid]):
        times = pool.submit(heartbeat_times_ms, Target([leader]), [follower.node], COMMAND_S)
        pause(2 * PROBE_S)

    assert times.result()[follower.node] is not None


def test_nodes_that_accept_connections_prompt_no_advice_to_recover(site):
    commands = ["kvorum status", "kvorum region list", "kvorum member list", "kvorum doctor"]
    commands += ["kvorum member replace node1 node4", "clerk status"]
    for count in 2, 3:
        with frozen(site.pids()[:count]):
            until(lambda: site.output("kvorum", "status", "--timeout=1")[0])
            for command in commands:
                _, text = site.output(*command.split(), "--timeout=1")
                assert "not answering" in text, command
                assert not re.search("recover|replace|no quorum|unreachable", text), text

    site.run("node", "stop", "node1", "--force")
    site.run("node", "stop", "node2", "--force")
    until(lambda: "no quorum" in site.output("kvorum", "status")[1])
    started = time.monotonic()
    endpoint = f"--endpoints=127.0.0.1:{site.base_port + 3}"
    _, text = site.output("kvorum", "status", "--timeout=100", endpoint)
    assert "Only if they are permanently lost" in text and "not answering" not in text
    assert time.monotonic() - started < 50


def test_bulk_commands_outlast_a_pause_of_all_nodes_and_say_that_they_wait(site):
    keys = 60_000
    site.write_export(keys)

    def run_with_pause(has_begun: Callable[[], object], *command: str) -> None:
        pids = site.pids()
        with site.spawn(*command) as process:
            assert process.stdout
            if "restore" in command:
                assert "reading backup" in process.stdout.readline()
            until(has_begun)
            with frozen(pids):
                for _ in range(2):  # the second notice comes well after the ordinary timeout
                    assert "waiting for the cluster" in process.stdout.readline()
            text = process.stdout.read()
        assert process.returncode == 0 and f"{keys:,} keys" in text, text

    def has_output() -> bool:
        return any(file.stat().st_size for file in site.directory.glob("*.part"))

    with site.clerk() as clerk:
        run_with_pause(clerk.count, "clerk", "import", "keys.jsonl")
        run_with_pause(has_output, "clerk", "export", "--output", "copy.jsonl")
        run_with_pause(has_output, "kvorum", "backup", "create", "backup")
    site.run("down")
    site.run("wipe", "--yes")
    site.run("up", "--detach")
    with site.clerk() as clerk:

        def has_restored_keys() -> bool:  # the cluster refuses reads until the restore ends
            return any(status.keys for status in clerk.admin.statuses().values())

        run_with_pause(has_restored_keys, "kvorum", "backup", "restore", "backup")
        assert clerk.count() == keys


@needs_proc
def test_routine_bulk_work_on_starved_nodes_fails_no_request(site):
    site.write_export(200_000)
    waits: list[float] = []
    failures: list[str] = []
    outputs: list[str] = []

    def use(clerk: Clerk) -> None:
        for request in op.put("light", "value"), op.get("light"):
            started = time.monotonic()
            try:
                clerk.call(request)
            except KvorumError as error:
                failures.append(f"the light client: {error}")
            waits.append(time.monotonic() - started)

    def run(*command: str) -> None:
        started = time.monotonic()
        code, text = site.output(*command)
        print(f"{' '.join(command)}: {time.monotonic() - started:.0f} s\n{text}")
        outputs.append(text)
        if code:
            failures.append(text)

    def check_status() -> None:
        outputs.append(site.output("kvorum", "status")[1])

    with (
        site.clerk(TIMEOUT_S) as light,
        starved(site),
        repeating(lambda: use(light), 0.05),
        repeating(check_status, 5),
    ):
        run("clerk", "import", "keys.jsonl", *SPACE)
        run("kvorum", "backup", "create", "backup")
        run("kvorum", "member", "replace", "node1", "node4")
        run("kvorum", "region", "list")
        run("clerk", "delete", "", "--from-key", "--yes", *SPACE)

    print(f"{len(failures)} failures; the longest of {len(waits)} waits took {max(waits):.2f} s")
    assert failures == []
    assert [text for text in outputs if "recover" in text] == []
    assert "200000\n" in outputs  # the number of deleted keys
    assert "200,000" in site.run("backup", "inspect", "backup")
    with site.clerk() as clerk:
        assert len(clerk.admin.regions("orders", include_sealed=True)) > 1
        assert clerk.space("orders").count() == 0
