"""`make` and launcher.py find a Python that fits, or say what to install."""

import ast
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT

FAKE_PYTHON = """#!/usr/bin/env real
import os, pathlib, shutil, sys, sysconfig
sysconfig.get_path = lambda _: ".venv"
sys.version_info, sys.version, sys.abiflags = (3, {minor}, 0), "3.{minor}.0{abi}", "{abi}"
match sys.argv[1:]:
    case ["--version"]:
        print("Python", sys.version)
    case ["-c", code]:
        sys.modules.update(ensurepip=sys, venv=sys)
        sys.modules["lmdb"] = sys if os.path.exists(".venv/lmdb") else None
        exec(code)
    case ["-m", "venv", "--clear", ".venv"]:
        shutil.rmtree(".venv", ignore_errors=True)
        os.makedirs(".venv/bin")
        shutil.copy(__file__, ".venv/bin/python")
        pathlib.Path(".venv/bin/pip").touch()
    case ["-m", "pip", *_]:
        print(os.environ["PIP_OUTPUT"])
        sys.exit(1)
"""

FAILED_BUILD = """Collecting lmdb
  Downloading lmdb-3.0.0.tar.gz (1.1 MB)
  error: subprocess-exited-with-error
"""


class Machine:
    """A directory with a copy of venv.sh, on a machine whose only Pythons are fakes."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._programs = directory / "bin"
        self._programs.mkdir()
        for name in ("sh", "tr", "sed", "grep", "paste", "tail", "mv"):
            (self._programs / name).symlink_to(str(shutil.which(name)))
        shutil.copy(ROOT / "tools/venv.sh", directory)

    def install_python(self, name: str, minor: int, abi: str = "") -> None:
        # The real interpreter's path may be too long for the first line of a script.
        real = self._programs / "real"
        if not real.exists():
            real.symlink_to(Path(sys.executable).resolve())
        source = FAKE_PYTHON.format(minor=minor, abi=abi)
        (self._programs / name).write_text(source)
        (self._programs / name).chmod(0o755)

    def run(self, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["sh", "venv.sh", *arguments],
            cwd=self.directory,
            env={"PATH": str(self._programs), **variables},
            capture_output=True,
            text=True,
            check=False,
        )

    def create(self, **variables: str) -> str:
        """Run the step that creates .venv, and return the version of Python in it."""
        assert self.run("create", **variables).returncode == 0
        return self.run(".venv/bin/python", "--version").stdout.strip()


@pytest.fixture
def machine(tmp_path) -> Machine:
    machine = Machine(tmp_path)
    machine.install_python("python3", 14)
    return machine


@pytest.mark.slow
def test_without_a_suitable_python_make_says_what_to_install_in_two_lines(machine):
    result = machine.run("create")

    problem, remedy = result.stderr.splitlines()
    assert result.returncode == 1
    assert "needs Python 3.15 or newer" in problem and "Install Python" in remedy


@pytest.mark.slow
def test_a_python_with_wheels_replaces_one_whose_installation_failed(machine):
    machine.install_python("python3.40", 40)
    assert machine.create() == "Python 3.40.0"
    problem, remedy = machine.run("install", "etcd", PIP_OUTPUT=FAILED_BUILD).stderr.splitlines()
    assert "no wheel of lmdb for Python 3.40.0" in problem and "or a C compiler" in remedy

    machine.install_python("python3.15", 15)

    assert machine.create() == "Python 3.15.0"


@pytest.mark.slow
def test_a_standard_build_is_preferred_to_a_free_threaded_one(machine):
    machine.install_python("python3", 15, abi="t")
    assert machine.create() == "Python 3.15.0t"

    machine.install_python("python3.15", 15)

    assert machine.create() == "Python 3.15.0"


@pytest.mark.slow
@pytest.mark.parametrize("is_ours", [True, False])
def test_an_older_environment_is_replaced_once_there_is_a_suitable_python(machine, is_ours):
    (machine.directory / ".venv/bin").mkdir(parents=True)
    shutil.copy(machine.directory / "bin/python3", machine.directory / ".venv/bin/python")
    (installed := machine.directory / ".venv/lmdb").touch()
    if is_ours:
        (machine.directory / ".venv/.created-by-make").touch()
    assert machine.run("create").returncode == 1
    assert installed.exists()

    machine.install_python("python3.15", 15)

    assert machine.create() == "Python 3.15.0"
    assert not installed.exists()
    assert (machine.directory / ".venv.old1/lmdb").exists() != is_ours


@pytest.mark.slow
def test_a_working_environment_is_kept_until_another_python_is_named(machine):
    machine.install_python("python3.15", 15)
    machine.install_python("python3.40", 40)
    assert machine.create(PYTHON="python3.40") == "Python 3.40.0"
    (installed := machine.directory / ".venv/lmdb").touch()

    assert machine.create() == machine.create(PYTHON="python3.40") == "Python 3.40.0"
    assert machine.run("create", PYTHON="python3").returncode == 1
    assert installed.exists()
    assert machine.create(PYTHON="python3.15") == "Python 3.15.0"


@pytest.mark.slow
def test_only_an_environment_that_make_created_is_cleared(machine):
    machine.install_python("python3.15", 15)
    machine.install_python("python3.16", 16)
    for name in (".venv", ".venv.old1"):
        (machine.directory / name / "mine").mkdir(parents=True)

    assert "moved .venv to .venv.old2" in machine.run("create").stdout
    assert machine.create(PYTHON="python3.16") == "Python 3.16.0"

    assert [path.name for path in machine.directory.glob(".venv.old*/*")] == ["mine", "mine"]


@pytest.mark.slow
def test_an_environment_is_replaced_after_an_upgrade_of_its_python(tmp_path):
    """The upgraded Python looks for its packages in a directory that does not exist."""
    command = ["sh", str(ROOT / "tools/venv.sh"), "create"]
    environment = os.environ | {"PYTHON": sys.executable}
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / ".venv"], check=True)
    (library,) = tmp_path.glob(".venv/lib/python*")
    library.rename(outdated := library.with_name("python3.0"))

    subprocess.run(command, cwd=tmp_path, env=environment, check=True)

    assert library.exists() and not outdated.exists()


@pytest.mark.slow
def test_a_failed_download_is_not_blamed_on_the_compiler(machine):
    machine.install_python("python3.15", 15)
    machine.create()

    errors = machine.run("install", "etcd", PIP_OUTPUT="ERROR: no network").stderr

    assert "no network" in errors and "compiler" not in errors


@pytest.mark.parametrize(("venv_exit_code", "expected"), [(0, "in .venv: up"), (1, "is 3.9.6")])
def test_an_old_python_continues_in_the_venv_if_that_fits(tmp_path, venv_exit_code, expected):
    """The launcher is copied alone, so importing anything of Kvorum would fail."""
    launcher = shutil.copy(ROOT / "launcher.py", tmp_path)
    python = tmp_path / ".venv/bin/python"
    python.parent.mkdir(parents=True)
    python.write_text(f'#!/bin/sh\n[ "$1" = -c ] && exit {venv_exit_code}\necho "in .venv: $2"\n')
    python.chmod(0o755)
    pretend_to_be_old = (
        "import runpy, subprocess, sys; sys.version_info, sys.version = (3, 9, 6), '3.9.6';"
        "sys.argv.pop(0); runpy.run_path(sys.argv[0], run_name='__main__')"
    )

    command = [sys.executable, "-c", pretend_to_be_old, os.fspath(launcher), "up"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)

    assert expected in result.stdout + result.stderr
    assert result.returncode == venv_exit_code


def test_the_launcher_has_the_syntax_of_an_old_python():
    ast.parse((ROOT / "launcher.py").read_text(), feature_version=(3, 9))


@pytest.fixture(params=["3.9", "3.10", "3.11", "3.12", "3.13", "3.14"])
def old_python(request) -> str:
    """A real interpreter. In a checkout, pyenv's shims do not run the older ones that it has."""
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv")
    directories = [*os.get_exec_path(), *map(str, pyenv.glob("versions/*/bin"))]
    for directory in directories:
        python = shutil.which(f"python{request.param}", path=directory)
        if python and subprocess.run([python, "-V"], capture_output=True, check=False).stdout:
            return python
    pytest.skip(f"Python {request.param} is not installed")


@pytest.mark.slow
def test_a_real_old_python_says_what_to_install_until_the_venv_fits(old_python, tmp_path):
    command = [old_python, shutil.copy(ROOT / "launcher.py", tmp_path), "up"]
    (tmp_path / "__init__.py").write_text("import sys; print(sys.prefix, sys.argv[1]); sys.exit()")
    venv = tmp_path.resolve() / ".venv"

    def create_venv(python: str) -> None:
        subprocess.run([python, "-m", "venv", "--clear", "--without-pip", venv], check=True)

    def assert_advice() -> None:
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        (advice,) = result.stderr.splitlines()
        assert result.returncode == 1 and "needs Python 3.15 or newer" in advice

    assert_advice()
    create_venv(old_python)
    assert_advice()
    create_venv(sys.executable)
    assert subprocess.check_output(command, text=True) == f"{venv} up\n"
