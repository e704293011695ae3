"""Renders a cluster view as a live table or as JSON."""

import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Self

from rich import box
from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.live import Live
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from ...client.admin.monitor import NON_MEMBER, SILENT, ClusterStatus, NodeStatus, describe_silent
from ...client.admin.problems import Problem
from ...client.admin.status import status_fields
from ...cluster.status.regions import RegionMap
from ...cluster.status.survival import down_zones, node_names, survival
from ...config.raft import LAG_MAX
from ...messages.client import ListedMember
from ...messages.meta import ClosedBy
from ...messages.supervisor import ChildState
from . import region_status
from .trends import Trends, samples_by_node

FRAME_INTERVAL_S = 0.25
EVENTS_MAX = 8

PIPE_WIDTH = 160
"""The table width when standard output is not a terminal."""

OPTIONAL_COLUMNS = ("term", "commit", "applied", "pid", "client")
"""The status table's columns that are omitted, last one first, if the terminal is too narrow."""

ROLE_STYLES = {
    "leader": "bold green",
    "candidate": "bold yellow",
    "pre-candidate": "yellow",
    "follower": "default",
    "waiting": "yellow",
    "new": "red",
    "damaged": "red",
}

STATE_STYLES = {
    ChildState.STOPPED: "dim",
    ChildState.KILLED: "red",
    ChildState.PAUSED: "yellow",
    ChildState.STOPPING: "yellow",
    ChildState.WAITING: "red",
    ChildState.REFUSED: "red",
    None: "red",
}

EVENT_STYLES = {
    "became leader": "green",
    "no leader": "yellow",
    "restarting in": "red",
    "refused": "red",
    "giving up": "red",
}


def console() -> Console:
    """Return a console for standard output."""
    return Console(width=None if sys.stdout.isatty() else PIPE_WIDTH)


class LiveScreen:
    """Shows the cluster's live status and recent events in the terminal. A context manager."""

    wants_counters = True

    def __init__(self, footer: str, final_footer: str) -> None:
        """Show `footer` below the tables, and replace it with `final_footer` on exit."""
        self._live = Live(console=console(), auto_refresh=False)
        self._trends = Trends()
        self._events: deque[str] = deque(maxlen=EVENTS_MAX)
        self._footer = footer
        self._final_footer = final_footer
        self._shown: tuple[ClusterStatus, RegionMap | None] | None = None
        self._next_frame = 0.0

    def __enter__(self) -> Self:
        self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._shown:
            self._live.update(self._frame(*self._shown, self._final_footer))
        self._live.stop()

    def on_event(self, event: str) -> None:
        self._events.append(f"{datetime.now(UTC):%H:%M:%S} {event}")
        self._next_frame = 0.0

    def on_view(self, view: ClusterStatus, regions: RegionMap | None = None) -> None:
        self._shown = view, regions
        now = time.monotonic()
        samples = samples_by_node({node.id: node.report for node in view.nodes if node.report})
        self._trends.add({node.name: samples.get(node.id, {}) for node in view.nodes}, now)
        if now >= self._next_frame:
            self._next_frame = now + FRAME_INTERVAL_S
            self._live.update(self._frame(view, regions, self._footer), refresh=True)

    def _frame(self, view: ClusterStatus, regions: RegionMap | None, footer: str) -> RenderableType:
        """Lay out the tables, as many recent events as fit, and the footer."""
        terminal = self._live.console
        trends = self._trends.table([node.name for node in view.nodes], terminal.width)
        top = Group(overview(view, regions), Padding(trends, (0, 0, 1, 1)))
        bottom = Text(footer, "dim")
        # Two more lines are needed for the gap above the footer and for the cursor.
        free_lines = terminal.height - len(terminal.render_lines(Group(top, bottom))) - 2
        events: list[Text] = []
        for event in reversed(self._events):
            text = Text(event, _event_style(event))
            free_lines -= len(terminal.render_lines(text))
            if free_lines < 0:
                break
            events.insert(0, text)
        gap = [Text()] if events else []
        return Group(top, *events, *gap, bottom)


def overview(view: ClusterStatus, regions: RegionMap | None = None) -> RenderableType:
    """Render the headline, the table of nodes, and warnings about nodes that need attention."""
    names_by_reason: dict[str, list[str]] = {}
    for node in view.nodes:
        if node.reason:
            refusal = " refused to start" if node.state is ChildState.REFUSED else ""
            names_by_reason.setdefault(f"{refusal}: {node.reason}", []).append(node.name)
    reasons = [", ".join(names) + reason for reason, names in names_by_reason.items()]
    slow = [
        f"{node.name} has slowed down: {node.report.status.slowness}"
        for node in view.nodes
        if node.report and node.report.status.slowness
    ]
    lines = filter(None, (*reasons, describe_silent(view.nodes), *slow, *config_differences(view)))
    warnings = [*_down_zone_lines(view), *_problem_lines(view), *_empty_node_lines(view)]
    warnings += [Text(line, "yellow") for line in lines]
    for problem in filter(None, [view.leader_problem, *view.problems]):
        warnings.append(_problem_text(problem))
    if regions:
        warnings += region_status.warnings(regions)
    return Group(headline(view, regions), table(view, regions), *warnings, *_survival_line(view))


def _down_zone_lines(view: ClusterStatus) -> Iterator[Text]:
    for zone in down_zones(view):
        nodes = [node for node, each in view.zones.items() if each == zone]
        yield Text(f"zone {zone} is down: no response from {node_names(view, nodes)}", "red")


def _empty_node_lines(view: ClusterStatus) -> Iterator[Text]:
    """Yield advice if nodes wait for a leader that cannot be elected without their data."""
    if view.leader or view.unreachable_leader:
        return
    if view.waiting & view.voters:
        yield Text(view.no_leader_advice, "red")
    elif not view.listed and any(status.reason for status in view.statuses.values()):
        yield Text(
            "if this cluster has had data, check --data and that the volumes are mounted: a"
            " bootstrap would create an empty cluster",
            "yellow",
        )


def _survival_line(view: ClusterStatus) -> Iterator[Text]:
    verdict = survival(view)
    if verdict is None or not view.statuses:
        return
    if verdict.survives:
        yield Text(f"the cluster {verdict.summary}", "green")
    else:
        yield Text(f"the cluster {verdict.summary}; see `kvorum doctor`", "yellow")


def _problem_lines(view: ClusterStatus) -> Iterator[Text]:
    """Yield one line for each problem, with the names of all nodes that have it."""
    names_by_problem: dict[Problem, list[str]] = {}
    for node in view.nodes:
        for problem in node.problems:
            names_by_problem.setdefault(problem, []).append(node.name)
    for problem, names in names_by_problem.items():
        yield _problem_text(problem, f"{', '.join(names)}: ")


def _problem_text(problem: Problem, subject: str = "") -> Text:
    colour = "yellow" if problem.is_warning else "red"
    return Text(f"{subject}{problem.detail}. {problem.fix}", colour)


def config_differences(view: ClusterStatus) -> Iterator[str]:
    """Yield a message for each difference between the actual membership and the config file.

    Each message tells the operator how to resolve the difference.
    """
    if not view.configured:
        return
    for node in view.nodes:
        name = node.name
        membership = view.kind(node.id)
        if membership == "removed":
            yield f"{name} was removed from the cluster: delete it from the config file"
        elif membership == NON_MEMBER and not (node.report and node.report.status.reason):
            yield f"{name} is configured but not a member: run `kvorum member add {name}`"
    configured = {address.node_id: address for address in view.configured}
    for member in view.listed.values():
        if member.kind == "removed":
            continue
        if member.node not in configured:
            name = member.name or f"node {member.node}"
            where = f" at {member.client}" if member.client else ""
            yield f"{name}{where} is a member but is not configured: add it to the config file"
        elif member.client not in {"", configured[member.node].client}:
            yield _describe_move(view, member)


def _describe_move(view: ClusterStatus, member: ListedMember) -> str:
    problem = (
        f"the cluster expects {member.name} at {member.client}, unlike the config. If the"
        " configured nodes are copies of another cluster's disks, stop them, and use `kvorum"
        " bootstrap --from` with a new key"
    )
    if view.leader or member.node in view.statuses:
        return f"{problem}. Only if you moved {member.name} there, change its configured address"
    return (
        f'{problem}. If {member.name} has left that address, add `{member.name}: "{member.client}"`'
        " to moved_from on every host, and restart the nodes"
    )


def lags(view: ClusterStatus) -> Iterator[str]:
    """Yield a warning for each member that is far behind, or has no leader to catch up from.

    A small lag is normal, because entries are in flight and the nodes respond at different times.
    """
    for node in view.members:
        lag = view.lag(node)
        has_leader = node.report and node.report.status.leader
        if lag and (lag > LAG_MAX or not has_leader):
            yield f"{node.name} is {lag:,} {'entry' if lag == 1 else 'entries'} behind"


def leaderless_advice(view: ClusterStatus) -> Iterator[Text]:
    """Yield what to do if there is no leader, unless the overview already says so.

    A live screen leaves this out, because it would appear during every election.
    """
    if view.leader or view.unreachable_leader or not view.listed:
        return
    is_explained = (
        view.waiting & view.voters
        or any(node.failed_entry for node in view.nodes)
        or view.no_leader_advice == describe_silent(view.members)
    )
    if not is_explained:
        yield Text(f"no leader, so writes are refused: {view.no_leader_advice}", "red")


def headline(view: ClusterStatus, regions: RegionMap | None = None) -> Text:
    """Render the cluster's name, its leader, and how many members are up."""
    if all(node.state is ChildState.STOPPED for node in view.nodes):
        return Text.assemble((view.name, "bold"), "   ", "stopped")
    leader, term = view.leadership
    no_leader = "leader unknown" if view.silent else "no leader"
    if view.unreachable_leader:
        no_leader = f"leader {view.unreachable_leader.name} is unreachable"
    state = (f"leader {leader}, term {term}", "green") if leader else (no_leader, "yellow")
    up = sum(1 for node in view.members if node.report)
    count = f"{up} of {len(view.members)} nodes up"
    if view.silent:
        count += f", {len(view.silent)} {SILENT}"
    parts = Text(view.name, "bold"), Text(*state), Text(count), region_status.summary(view, regions)
    return Text("   ").join(filter(None, parts))


class FirstThatFits:
    """Renders the first of several tables that fits the terminal, or the last if none fits."""

    def __init__(self, *tables: Table) -> None:
        self._tables = tables

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        unbounded = options.update(max_width=sys.maxsize)
        for table in self._tables:
            if console.measure(table, options=unbounded).maximum <= options.max_width:
                break
        yield table


def table(view: ClusterStatus, regions: RegionMap | None = None) -> RenderableType:
    """Render one row per node, with as many columns as fit."""
    columns: tuple[str, ...] = OPTIONAL_COLUMNS
    if regions and regions.regions:
        columns = (*region_status.COLUMNS, *columns)
    if view.zones:
        columns = ("zone", *columns)
    return FirstThatFits(
        *(_table(view, regions, columns[:count]) for count in range(len(columns), 0, -1))
    )


def status_object(view: ClusterStatus, regions: RegionMap) -> dict[str, object]:
    """Build the output of `kvorum status --json`. Unknown values are None."""
    leader, term = view.leadership
    nodes = [_node_object(node, view.kind(node.id)) for node in view.nodes]
    status: dict[str, object] = {"cluster": view.name, "leader": leader, "term": term}
    status["nodes"] = nodes
    for node, fields in zip(view.nodes, nodes, strict=True):
        if node.id in view.zones:
            fields["zone"] = view.zones[node.id]
    if view.zones:
        status["zones_down"] = down_zones(view)
    if verdict := survival(view):
        status["survival"] = {
            "survives": verdict.survives,
            "fatal": [domain._asdict() for domain in verdict.fatal],
            "message": f"the cluster {verdict.summary}",
        }
    status |= _problem_fields(view)
    if not view.has_regions:
        return status
    for node, fields in zip(view.nodes, nodes, strict=True):
        fields.update(region_status.node_fields(regions, node.id))
    return status | {"regions": region_status.summary_fields(regions)}


def _problem_fields(view: ClusterStatus) -> dict[str, object]:
    """Return the JSON fields that are present only during a problem of the whole cluster."""
    fields: dict[str, object] = {}
    if view.unreachable_leader:
        fields["unreachable_leader"] = view.unreachable_leader.name
    if pairs := view.disconnected_voters:
        fields["disconnected_voters"] = pairs
    if leaders := view.stalled_leaders:
        fields["stalled_leaders"] = [node.name for node in leaders]
    if voters := view.late_voters:
        fields["late_voters"] = [node.name for node in voters]
    if alarms := view.latest_health.alarms:
        fields["alarms"] = list(alarms)
    if view.closed_by:
        fields["importing" if view.closed_by == ClosedBy.IMPORT else "restoring"] = True
    return fields


def _table(view: ClusterStatus, regions: RegionMap | None, columns: Sequence[str]) -> Table:
    grid = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), header_style="dim", border_style="dim")
    for column in ("node", "role"):
        grid.add_column(column, no_wrap=True)
    for column in columns:
        is_text = column in {"zone", "client"}
        grid.add_column(column, no_wrap=True, justify="left" if is_text else "right")
    for node in view.nodes:
        role = _role(node, view.kind(node.id))
        cells = _cells(node)
        cells["zone"] = view.zones.get(node.id, "-")
        if regions and regions.regions:
            cells |= region_status.node_cells(regions, node.id)
        name = Text(node.name, role.style if node.report else "default")
        grid.add_row(name, role, *(cells.get(column, "") for column in columns))
    return grid


def _role(node: NodeStatus, membership: str) -> Text:
    """Render the node's Raft role, or the state of its process if it is not responding."""
    if node.state is ChildState.PARTITIONED:
        return Text(node.state.value, "yellow")
    if node.report:
        role = node.report.status.role
        if membership not in {"", "voter"} and role in {"follower", "pre-candidate"}:
            return Text(membership, "yellow")
        return Text(role, ROLE_STYLES.get(role, "default"))
    if node.incompatibility:
        return Text("incompatible", "yellow")
    if node.is_silent and node.state in {None, ChildState.RUNNING}:
        return Text(SILENT, "yellow")
    if node.state is ChildState.RUNNING:
        return Text("no response", "yellow")
    return Text(node.state.value if node.state else "unreachable", STATE_STYLES[node.state])


def _cells(node: NodeStatus) -> dict[str, str | Text]:
    cells: dict[str, str | Text] = {
        "pid": str(node.pid or ""),
        "client": Text(node.endpoint, "dim"),
    }
    if node.report:
        status = node.report.status
        cells["term"] = str(status.term)
        cells["commit"] = str(status.commit_index)
        cells["applied"] = str(status.applied_index)
    return cells


def _event_style(event: str) -> str:
    return next((style for phrase, style in EVENT_STYLES.items() if phrase in event), "default")


def _node_object(node: NodeStatus, membership: str) -> dict[str, object]:
    address = node.address
    status = status_fields(node.report.status if node.report else None) | {"pid": node.pid}
    status["reason"] = SILENT if node.is_silent else node.reason or None
    if node.report and node.report.status.slowness:
        status["slowness"] = node.report.status.slowness
    if node.problems:
        status["problems"] = [problem.detail for problem in node.problems]
    identity = {"name": address.name, "id": address.node_id, "member": membership or None}
    peer = address.peer if address.peer_port else None
    return identity | status | {"client": address.client, "peer": peer}
