"""Entry point of the `kvorum` command. `python launcher.py up` starts a local cluster."""

import os
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import NoReturn

ROOT = Path(__file__).resolve().parent


def import_checkout() -> None:
    """Register this directory as the package `kvorum`, whatever the directory is called."""
    spec = spec_from_file_location("kvorum", ROOT / "__init__.py")
    assert spec and spec.loader
    sys.modules["kvorum"] = package = module_from_spec(spec)
    spec.loader.exec_module(package)


def use_environment(missing: ModuleNotFoundError) -> NoReturn:
    """Handle a missing dependency: re-execute in the checkout's .venv, or exit with advice."""
    if (missing.name or "kvorum").partition(".")[0] == "kvorum":
        raise missing
    python = ROOT / ".venv" / "bin" / "python"
    if python.exists() and Path(sys.prefix) != ROOT / ".venv":
        os.execv(python, [str(python), *sys.argv])  # noqa: S606 - our own interpreter, no shell
    sys.exit(f"kvorum needs the package {missing.name}: run `make env` or `pip install .`")


def main() -> int:
    """Run the `kvorum` command and return its exit code."""
    from kvorum.cli import exit_if_unsupported, interrupt  # noqa: PLC0415 - needs import_checkout()

    interrupt.exit_on_interrupt()  # no traceback for a Ctrl-C during the slow imports
    exit_if_unsupported("kvorum")
    try:
        from kvorum.cli.kvorum.main import main as run  # noqa: PLC0415

        return run()  # inside the try, because commands import their dependencies on demand
    except ModuleNotFoundError as missing:
        use_environment(missing)


def etcd() -> int:
    """Run `kvorum etcd serve` as `kvorum-etcd`, for tools that need the path of an executable."""
    sys.argv[1:1] = ["etcd", "serve"]
    return main()


if __name__ == "__main__":
    import_checkout()
    sys.exit(main())
