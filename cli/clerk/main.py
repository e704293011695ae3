"""The top level of the `clerk` command."""

from .. import exit_if_unsupported, interrupt

interrupt.exit_on_interrupt()
exit_if_unsupported("clerk")

import sys
from collections.abc import Sequence
from io import TextIOWrapper

import click

from ... import __version__
from ...platforms.sodium import avoid_slow_encryption
from ..commands import CONTEXT_SETTINGS, Group, completion_command, run
from ..imports import own_process

interrupt.raise_on_interrupt()

# Each command is imported on demand.
COMMANDS = {
    "get": "reads.get",
    "put": "writes.put",
    "del": "writes.delete",
    "watch": "watch.watch",
    "txn": "txn.txn",
    "scan": "reads.scan",
    "count": "reads.count",
    "du": "usage.du",
    "delete-range": "writes.delete_range",
    "create": "writes.create",
    "cas": "writes.compare_and_set",
    "append": "writes.append",
    "incr": "writes.increment",
    "ttl": "reads.ttl",
    "expire": "writes.expire",
    "persist": "writes.persist",
    "lease": "leases.lease",
    "attach": "leases.attach",
    "lock": "locks.lock",
    "elect": "locks.elect",
    "queue": "queue.queue",
    "schedule": "schedule.schedule",
    "metrics": "metrics.metrics",
    "export": "transfer.export_keys",
    "import": "transfer.import_keys",
    "repl": "repl.repl",
    "space": "admin.space",
    "status": "admin.status",
    "endpoint": "endpoint.endpoint",
    "compact": "admin.compact",
    "alarm": "admin.alarm",
    "move-leader": "admin.move_leader",
}


@click.group(
    "clerk",
    cls=Group,
    lazy_commands={name: f"{__package__}.{function}" for name, function in COMMANDS.items()},
    commands=[completion_command("clerk")],
    aliases={
        "delete": "del",
        "increment": "incr",
        "compare-and-set": "cas",
        "compaction": "compact",
    },
    suggestions={
        "set": ["clerk put"],
        "version": ["clerk --version"],
        "snapshot": ["kvorum backup"],
        **{name: [f"kvorum {name}"] for name in ("member", "user", "role", "auth")},
    },
    context_settings=CONTEXT_SETTINGS,
    epilog="Run `clerk COMMAND --help` for options, examples and exit codes.",
)
@click.version_option(__version__, message="kvorum %(version)s")
def root() -> None:
    """Read and write the keys of a Kvorum cluster.

    By default it connects to the local cluster that `kvorum up` starts. Flags follow etcdctl.
    """


def main(argv: Sequence[str] | None = None) -> int:
    """Run a command line and return its exit code."""
    if argv is None:
        own_process()
        avoid_slow_encryption()
    if isinstance(sys.stdin, TextIOWrapper):
        sys.stdin.reconfigure(errors="surrogateescape")  # keys need not be valid UTF-8
    return run(root, argv)


if __name__ == "__main__":
    sys.exit(main())
