"""Generates the blocking twins of the async modules of client/ and jobs/: `make generate`.

The substitutions are textual, so that they also convert the examples in docstrings. Lines between
`# async-only: begin` and `# async-only: end` are left out, and `# sync-only:` lines are
uncommented.
"""

import re
import subprocess
import sys
from importlib.util import resolve_name
from pathlib import Path

from tools import ROOT

SOURCES = [
    "client/admin/admin.py",
    "client/clerk.py",
    "client/link.py",
    "client/recipes/base.py",
    "client/recipes/cache.py",
    "client/recipes/election.py",
    "client/recipes/lock.py",
    "jobs/queue/attempt.py",
    "jobs/queue/claimer.py",
    "jobs/queue/job.py",
    "jobs/queue/queue.py",
    "jobs/queue/worker.py",
    "jobs/reads.py",
    "jobs/runners/process.py",
    "jobs/scheduler/runs.py",
    "jobs/scheduler/scheduler.py",
    "client/txn.py",
]

TWINS = {source: str(Path(source).parent / "_sync" / Path(source).name) for source in SOURCES}

SUBSTITUTIONS = [
    (r"(?s) *# async-only: begin\n.*?# async-only: end\n", ""),
    (r"# sync-only: ", ""),
    (r"from asyncio import Future", "from concurrent.futures import Future"),
    (r"import asyncio\b", "import time"),
    (r"asyncio\.sleep", "time.sleep"),
    (r"clerk\.aio\b", "clerk.threaded"),
    (r"\bAn `async with`", "A `with`"),
    (r"(?:Awaitable|Opening)\[(\w+)\]", r"\1"),
    (r"\ban `async with`", "a `with`"),
    (r"\btasks and event loops\b", "threads"),
    (r"\bAsync(?=[A-Z])", ""),
    (r"\b(async|await) ", ""),
    (r"__a(enter|exit|iter|next)__", r"__\1__"),
]


def convert(text: str) -> str:
    """Turn async source code into blocking code."""
    for pattern, replacement in SUBSTITUTIONS:
        text = re.sub(pattern, replacement, text)
    return text


def generate(source: str) -> str:
    """Return the blocking twin of an async module."""
    text = convert(_redirect_imports((ROOT / source).read_text(), source))
    text = f"# Generated from {source} by `make generate`. Do not edit.\n{text}"
    for arguments in (
        ["check", "--fix-only", "--unsafe-fixes", "--select", "I,F401,UP028"],
        ["format"],
    ):
        command = [
            sys.executable,
            "-m",
            "ruff",
            *arguments,
            "-q",
            "--stdin-filename",
            TWINS[source],
        ]
        text = subprocess.check_output(command, input=text, text=True, cwd=ROOT)
    return text


def _redirect_imports(text: str, source: str) -> str:
    """Make relative imports start from the twin's directory, and lead to other twins."""
    twins = {_module(each): _module(twin) for each, twin in TWINS.items()}

    def redirect(match: re.Match[str]) -> str:
        module = resolve_name(match[1], _parent(_module(source)))
        name = _relative_name(twins.get(module, module), _parent(_module(TWINS[source])))
        return f"from {name} import"

    return re.sub(r"from (\.[\w.]*) import", redirect, text)


def _relative_name(module: str, package: str) -> str:
    dots = "."
    while not f"{module}.".startswith(f"{package}."):
        package = _parent(package)
        dots += "."
    return dots + module.removeprefix(package).removeprefix(".")


def _module(path: str) -> str:
    return "kvorum." + path.removesuffix(".py").replace("/", ".")


def _parent(module: str) -> str:
    return module.rpartition(".")[0]


if __name__ == "__main__":
    for async_module, twin in TWINS.items():
        (ROOT / twin).write_text(generate(async_module))
