"""The top level of the `clerk` command."""

from .. import exit_if_unsupported, interrupt

interrupt.exit_on_interrupt()
exit_if_unsupported("clerk")

import sys
from collections.abc import Sequence
from io import TextIOWrapper

import click

from ...version import __version__
from ..commands import CONTEXT_SETTINGS, Group, completion_command, run
from . import (
    admin,
    endpoint,
    leases,
    locks,
    metrics,
    queue,
    reads,
    repl,
    schedule,
    transfer,
    txn,
    watch,
    writes,
)

interrupt.raise_on_interrupt()


@click.group(
    "clerk",
    cls=Group,
    commands=[
        *(reads.get, writes.put, writes.delete, watch.watch, txn.txn),
        *(reads.scan, reads.count, writes.delete_range),
        *(writes.create, writes.compare_and_set, writes.append, writes.increment),
        *(reads.ttl, writes.expire, writes.persist, leases.lease, leases.attach),
        *(locks.lock, locks.elect, queue.queue, schedule.schedule, metrics.metrics),
        *(transfer.export_keys, transfer.import_keys, repl.repl),
        *(admin.space, admin.status, endpoint.endpoint, admin.compact),
        *(admin.move_leader, completion_command("clerk")),
    ],
    aliases={
        "delete": "del",
        "increment": "incr",
        "compare-and-set": "cas",
        "compaction": "compact",
    },
    suggestions={
        "set": "clerk put",
        "version": "clerk --version",
        "snapshot": "kvorum backup",
        **{name: f"kvorum {name}" for name in ("member", "user", "role", "auth")},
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
    if isinstance(sys.stdin, TextIOWrapper):
        sys.stdin.reconfigure(errors="surrogateescape")  # keys need not be valid UTF-8
    return run(root, argv)


if __name__ == "__main__":
    sys.exit(main())
