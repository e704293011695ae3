"""The top level of the `kvorum` command."""

import sys
from collections.abc import Sequence

import click

from ... import __version__
from ...cluster.handle import OperationError
from ...platforms import UnsupportedPlatform, check_zstd
from ..commands import CONTEXT_SETTINGS, Group, completion_command, run
from ..interrupt import raise_on_interrupt
from ..output import ExitCode
lazy from ...backup.file import BackupError, LocationError
lazy from ...client.errors import KvorumError

raise_on_interrupt()

if not __debug__:
    sys.exit("kvorum: do not run with -O: nodes rely on assertions to stop before corrupting data")

# Commands are imported on demand, so that a node loads neither the terminal UI nor the clients.
MODULES = {
    "up": "up",
    "down": "cluster",
    "init": "init",
    "bootstrap": "bootstrap",
    "status": "cluster",
    "top": "top",
    "bench": "bench",
    "doctor": "doctor",
    "logs": "cluster",
    "web": "web",
    "recover": "recover",
    "wipe": "cluster",
    "node": "node",
    "member": "member",
    "region": "region",
    "fault": "fault",
    "torture": "torture",
    "backup": "backup",
    "user": "auth",
    "role": "auth",
    "auth": "auth",
    "key": "key",
    "etcd": "etcd",
}


@click.group(
    "kvorum",
    cls=Group,
    lazy_commands={name: f"{__package__}.{module}.{name}" for name, module in MODULES.items()},
    suggestions={
        "start": ["kvorum up", "kvorum node start"],
        "stop": ["kvorum down", "kvorum node stop"],
        **{name: [f"clerk {name}"] for name in ("get", "put", "del")},
    },
    context_settings=CONTEXT_SETTINGS,
    epilog="Run `kvorum COMMAND --help` for options, examples and exit codes.",
)
@click.version_option(__version__, message="kvorum %(version)s")
def root() -> None:
    """Start and operate a Kvorum cluster.

    Run `kvorum up` to start three nodes on this machine, and use `clerk` to read and write keys.
    """


root.add_command(completion_command("kvorum"))


def main(argv: Sequence[str] | None = None) -> int:
    """Run a command line and return its exit code."""
    try:
        check_zstd()
    except UnsupportedPlatform as error:
        print(f"kvorum: {error}", file=sys.stderr)
        return ExitCode.INVALID
    return run(root, argv, _failure_types)


def _failure_types() -> tuple[type[Exception], ...]:
    return OperationError, BackupError, LocationError, KvorumError
