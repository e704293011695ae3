"""Entry point of the `kvorum` command. `python launcher.py up` starts a local cluster.

Each node is a process of its own, which is spawned like this:

1. `up` in cli/kvorum/up.py reads the configuration, and calls `supervise` in
   cluster/launch/process.py.
2. The `Supervisor` in cluster/launch/supervisor.py keeps a `Child` for each node on this machine.
3. `Child` in cluster/launch/child.py spawns `kvorum node run NODE`, and again after a crash.
4. In that process, actors/node/wiring.py starts the actors, which actors/__init__.py lists.

Python 3.9 must be able to parse this file, and to run it as far as `require_supported_python`.
"""

import os
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import NoReturn

ROOT = Path(__file__).resolve().parent
PYTHON_MIN = (3, 15)


def import_checkout() -> None:
    """Register this directory as the package `kvorum`, whatever the directory is called."""
    spec = spec_from_file_location("kvorum", ROOT / "__init__.py")
    assert spec and spec.loader
    sys.modules["kvorum"] = package = module_from_spec(spec)
    spec.loader.exec_module(package)


def require_supported_python() -> None:
    """If this Python is too old, continue in the checkout's .venv, or exit with advice."""
    if sys.version_info >= PYTHON_MIN:
        return
    continue_in_venv()
    version = sys.version.split()[0]
    sys.exit(
        f"kvorum needs Python 3.15 or newer, but {sys.executable} is {version}: install a newer one"
        " if necessary, and run `make up`, which finds it"
    )


def require_normal_imports() -> None:
    """If Python defers all imports, as with PYTHON_LAZY_IMPORTS=all, start again without that mode.

    Turning it off here would be too late: in that mode, importing `kvorum` loads ZeroMQ, and a node
    must choose its libsodium first. The variable stays set for the programs that a command starts.
    """
    is_all_lazy = sys.flags.lazy_imports == 1  # type: ignore[attr-defined]
    if is_all_lazy:
        command = [sys.executable, "-Xlazy_imports=normal", __file__, *sys.argv[1:]]
        os.execv(sys.executable, command)  # noqa: S606 - our own interpreter, no shell


def use_environment(missing: ModuleNotFoundError) -> NoReturn:
    """Handle a missing dependency: continue in the checkout's .venv, or exit with advice."""
    if (missing.name or "kvorum").partition(".")[0] == "kvorum":
        raise missing
    continue_in_venv()
    sys.exit(f"kvorum needs the package {missing.name}: run `make up` or `pip install .`")


def continue_in_venv() -> None:
    """Run this command again in .venv. Return if that is missing, too old or already in use."""
    import subprocess  # noqa: PLC0415 - rarely needed, and Ctrl-C is not handled yet

    python = ROOT / ".venv" / "bin" / "python"
    if not python.exists() or Path(sys.prefix) == ROOT / ".venv":
        return
    check_version = f"import sys; sys.exit(sys.version_info < {PYTHON_MIN})"
    if subprocess.call([str(python), "-c", check_version]) == 0:  # noqa: S603 - no shell
        os.execv(python, [str(python), *sys.argv])  # noqa: S606 - our own interpreter, no shell


def main() -> int:
    """Run the `kvorum` command and return its exit code."""
    require_normal_imports()
    # These imports need import_checkout().
    from kvorum.cli import exit_if_unsupported, imports, interrupt  # noqa: PLC0415

    interrupt.exit_on_interrupt()  # no traceback for a Ctrl-C during the slow imports
    exit_if_unsupported("kvorum")
    imports.own_process()
    try:
        with imports.importing():
            from kvorum.platforms.sodium import avoid_slow_encryption  # noqa: PLC0415

            avoid_slow_encryption()  # before anything imports ZeroMQ
            from kvorum.cli.kvorum.main import main as run  # noqa: PLC0415

        return run()  # inside the try, because commands import their dependencies on demand
    except ModuleNotFoundError as missing:
        use_environment(missing)


def etcd() -> int:
    """Run `kvorum etcd serve` as `kvorum-etcd`, for tools that need the path of an executable."""
    sys.argv[1:1] = ["etcd", "serve"]
    return main()


if __name__ == "__main__":
    require_supported_python()
    require_normal_imports()  # or the next line would load packages that only .venv may have
    import_checkout()
    sys.exit(main())
elif __name__ == "__mp_main__":  # a process of `kvorum bench --processes`
    import_checkout()
