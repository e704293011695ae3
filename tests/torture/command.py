"""Runs `kvorum torture` as a user would."""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kvorum.torture.checker import check
from kvorum.torture.history import read_history
from tests import ROOT

TIMEOUT_S = 600


def torture_program(tree: Path = ROOT) -> list[str]:
    return [sys.executable, str(tree / "launcher.py"), "torture"]


def torture(
    directory: Path, options: str, program: Sequence[str] = ()
) -> tuple[int, dict[str, Any]]:
    """Return the exit code and the JSON output. `program` replaces `kvorum torture`."""
    with start_torture(directory, options, program) as process:
        return wait_for_verdict(process)


@contextmanager
def start_torture(
    directory: Path, options: str, program: Sequence[str] = (), stderr: int | None = None
) -> Iterator[subprocess.Popen[str]]:
    """Start a run, and kill it if it outlasts the block."""
    with subprocess.Popen(
        [*(program or torture_program()), "--json", *options.split()],
        cwd=directory,
        stdout=subprocess.PIPE,
        stderr=stderr,
        text=True,
        # Linux shares the CPU between sessions, and each node has its own. In pytest's session, the
        # clients would share one part with all other tests, and time out on a healthy cluster.
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_verdict(process: subprocess.Popen[str]) -> tuple[int, dict[str, Any]]:
    """Return the exit code and the JSON output."""
    output, _ = process.communicate(timeout=TIMEOUT_S)
    result = json.loads(output)
    if result.get("violations"):
        _print_violations(Path(result["history"]))
    return process.returncode, result


def _print_violations(history: Path) -> None:
    """Put the evidence into the test's output, because CI does not keep the report."""
    for violation in check(read_history(history)).findings.violations:
        print(f"{violation.rule.label}: {violation.message}")
        for call in violation.operations:
            print(f"  {call}")
