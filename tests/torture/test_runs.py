"""`kvorum torture` on real clusters."""

import os
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from kvorum.torture.faults import FAULTS
from kvorum.torture.history import read_history
from tests.support.needs import needs_proc
from tests.support.waiting import until
from tests.torture.command import TIMEOUT_S, start_torture, torture, wait_for_verdict

pytestmark = [pytest.mark.exhaustive, needs_proc]


def processes_using(directory):
    """Return the command line of each process that mentions the directory, by process ID."""
    found = {}
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if bytes(directory) in (line := file.read_bytes()):
                found[int(file.parent.name)] = line
    return found


def disturb(directory, action):
    """Call `action(process)` after the first fault, and return the exit code and the output."""
    options = "--minutes 5 --faults pause --data data"
    with start_torture(directory, options, stderr=subprocess.PIPE) as process:
        assert process.stderr and any("pause: " in line for line in process.stderr)
        action(process)
        return wait_for_verdict(process)


@pytest.mark.serial
def test_every_guarantee_holds_under_every_fault(tmp_path):
    """This keeps two cores busy for minutes, which would starve other tests."""
    code, result = torture(tmp_path, "--rounds 1 --sharded --auth")

    assert code == 0, result
    # The guest may have been waiting for a region during its one revocation.
    assert {rule for rule, count in result["checks"].items() if not count} <= {"permissions"}
    assert {fault.kind for fault in read_history(Path(result["history"])).faults} == set(FAULTS)


@pytest.mark.slow
def test_ctrl_c_checks_the_history_and_leaves_the_surroundings_as_they_were(tmp_path, monkeypatch):
    for name in ("CONFIG", "DATA", "ENDPOINTS", "NODES", "RAFT_HEARTBEAT_MS", "PUBLIC_KEY"):
        monkeypatch.setenv(f"KVORUM_{name}", "nonsense")
    (tmp_path / "config.yaml").write_text("cluster: other\nnodes: nonsense\n")
    (tmp_path / "data/node1").mkdir(parents=True)

    code, result = disturb(tmp_path, lambda process: process.send_signal(signal.SIGINT))

    assert (code, result["result"]) == (130, "incomplete")
    assert result["checks"]["serializable"] and Path(result["report"]).exists()
    assert list((tmp_path / "data").rglob("*")) == [tmp_path / "data/node1"]
    until(lambda: not processes_using(tmp_path))


def test_a_node_that_dies_by_itself_ends_the_run(tmp_path):
    def kill_a_node(_):
        processes = processes_using(tmp_path)
        os.kill(next(pid for pid in processes if b"node\0run" in processes[pid]), signal.SIGKILL)

    code, result = disturb(tmp_path, kill_a_node)

    assert code == 3 and "stopped unexpectedly" in result["message"]
    until(lambda: not processes_using(tmp_path))


@pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")
@pytest.mark.parametrize(
    ("consistency", "expected"), [("linearizable", (0, "Ok")), ("stale", (1, "Illegal"))]
)
def test_porcupine_agrees(tmp_path, consistency, expected):
    options = "--workloads keys,readers --faults partition,depose --rounds 1 --seed 1"
    code, result = torture(tmp_path, f"{options} --consistency {consistency}")

    answer = subprocess.check_output(
        ["go", "run", "."],
        cwd=Path(__file__).with_name("porcupine"),
        input=Path(result["history"]).read_text(),
        text=True,
        timeout=TIMEOUT_S,
    )

    assert (code, answer.strip()) == expected, result
