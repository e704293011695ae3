"""`kvorum top`: show which clients cause the cluster's work."""

import os
import sys
from collections.abc import Callable
from functools import partial
from typing import NamedTuple, NoReturn

import click
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from ...client import Clerk, Target
from ...client._sync.link import perform
from ...client.admin.monitor import SILENT, ClusterMonitor
from ...client.admin.nodes import read_workloads
from ...cluster.handle import OperationError, Selector
from ...config import ConfigError
from ...messages.client import SAMPLED_KEY_BYTES_MAX
from ...messages.workload import (
    SATURATED_PERCENT,
    Grouping,
    WorkRow,
    describe_unexplained,
    work_rows,
)
from ..commands import Command
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, format_bytes, format_count, print_json, wants_json
from .connection import client_target, cluster_monitor, node_timeout_option
from .selection import cluster_options

REFRESH_S = 1.0

PIPE_ROWS, PIPE_WIDTH = 30, 2_000
"""The size of the table outside a terminal. No row is that wide."""


class _Reading(NamedTuple):
    busy_percents: dict[str, int | None]  # by node name; None if the node did not answer
    rows: list[WorkRow]
    unexplained: list[str]  # a sentence for each saturated node whose load the rows do not explain


@click.command(
    cls=Command,
    examples=[
        "kvorum top",
        "kvorum top --by client",
        "kvorum top carts/ --by keys",
        "kvorum top --json | jq '.rows[0]'",
    ],
    exit_codes={ExitCode.FAILED: "No node answered, or the user is not an administrator."},
)
@click.argument("prefix", type=os.fsencode, default="")
@click.option(
    "--by",
    type=click.Choice(["client", "keys"]),
    help="Add up the rows of each program and user, or of each group of keys.",
)
@node_timeout_option
@cluster_options
@connection_options
def top(
    selector: Selector,
    connection: ConnectionOptions,
    prefix: bytes,
    by: Grouping | None,
    timeout: float,
) -> None:
    """Show which clients cause the most work.

    The figures are estimates for the last five seconds, over all nodes. Keys are grouped by their
    first segment, which ends at / or :. With PREFIX, only its keys are shown, one segment deeper.

    In a terminal, the table refreshes until Ctrl-C. Otherwise, or with --json, it is printed once.
    """
    if len(prefix) > SAMPLED_KEY_BYTES_MAX:
        raise ConfigError(
            f"the prefix has {len(prefix)} bytes, but nodes keep only the first"
            f" {SAMPLED_KEY_BYTES_MAX} of a key: pass a shorter one"
        )
    with (
        cluster_monitor(selector, connection, timeout) as monitor,
        _connect(client_target(selector, connection), monitor, timeout) as clerk,
    ):
        read = partial(_read, monitor, clerk, prefix, by, timeout)
        reading = read()
        if all(percent is None for percent in reading.busy_percents.values()):
            raise OperationError(monitor.status().silence)
        if wants_json():
            print_json(_as_object(reading))
        elif sys.stdout.isatty():
            _refresh_forever(monitor, read, reading)
        else:
            Console(width=PIPE_WIDTH).print(_render(reading, PIPE_ROWS))


def _connect(target: Target, monitor: ClusterMonitor, timeout: float) -> Clerk:
    """Return a clerk that knows the members, whose addresses it is going to be asked to use."""
    return Clerk(target.starting_at(target.endpoints, monitor.read().origin), timeout=timeout)


def _read(
    monitor: ClusterMonitor, clerk: Clerk, prefix: bytes, by: Grouping | None, timeout: float
) -> _Reading:
    nodes = monitor.read().members
    running = [node.endpoint for node in nodes if node.report]
    workloads = perform(clerk, read_workloads(running, timeout=timeout)) if running else {}
    percents = {endpoint: workload.busy_percent for endpoint, workload in workloads.items()}
    by_name = {node.name: percents.get(node.endpoint) for node in nodes}
    unexplained = describe_unexplained({node.name: workloads.get(node.endpoint) for node in nodes})
    return _Reading(by_name, work_rows(workloads.values(), prefix, by), unexplained)


def _refresh_forever(
    monitor: ClusterMonitor, read: Callable[[], _Reading], reading: _Reading
) -> NoReturn:
    monitor.poller.interval_s = REFRESH_S / 2
    with Live(auto_refresh=False, vertical_overflow="crop") as live:
        while True:
            other_lines = len(live.console.render_lines(_describe_nodes(reading))) + 4
            rows_max = max(1, live.console.height - other_lines)
            live.update(_render(reading, rows_max), refresh=True)
            for _ in monitor.poll_for(REFRESH_S):
                pass  # polling keeps the list of nodes current
            reading = read()


def _as_object(reading: _Reading) -> dict[str, object]:
    nodes = [{"name": name, "busy_percent": each} for name, each in reading.busy_percents.items()]
    return {"nodes": nodes, "rows": [row._asdict() for row in reading.rows]}


def _render(reading: _Reading, rows_max: int) -> RenderableType:
    parts: list[RenderableType] = [_describe_nodes(reading), Text()]
    if not reading.rows:
        return Group(*parts, Text("no requests in the last five seconds", "dim"))
    parts.append(_table(reading.rows[:rows_max]))
    if hidden := len(reading.rows[rows_max:]):
        parts.append(Text(f"and {format_count(hidden, 'smaller row')}", "dim"))
    return Group(*parts)


def _describe_nodes(reading: _Reading) -> Text:
    parts = []
    for name, percent in reading.busy_percents.items():
        if percent is None:
            parts.append(Text(f"{name} is {SILENT}, so its work is missing", "yellow"))
        else:
            style = "yellow" if percent >= SATURATED_PERCENT else "default"
            parts.append(Text(f"{name} {percent}% busy", style))
    notes = [Text(sentence, "yellow") for sentence in reading.unexplained]
    return Text("\n").join([Text("   ").join(parts), *notes])


def _table(rows: list[WorkRow]) -> Table:
    """Lay out the rows, without the columns that are empty in all of them."""
    table = Table(box=None, pad_edge=False, header_style="dim")
    for header in "WORK", "CALLS/S", "BYTES/S":
        table.add_column(header, justify="right", no_wrap=True)
    names = "client", "user", "operation", "space", "keys"
    shown = [name for name in names if any(getattr(row, name) for row in rows)]
    for name in shown:
        table.add_column(name.upper())  # only these shrink in a narrow terminal
    for row in rows:
        work = f"{row.work_percent:.0f}%" if row.work_percent >= 1 else "<1%"
        calls = f"{row.calls_per_s:,.0f}" if row.calls_per_s >= 10 else f"{row.calls_per_s:.1f}"
        texts = [Text(getattr(row, name) or "-", no_wrap=True) for name in shown]
        table.add_row(work, calls, format_bytes(row.bytes_per_s), *texts)
    return table
