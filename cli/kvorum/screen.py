"""Shows a cluster: as a table on a terminal, as lines in a file, as JSON for a program."""

import json
import sys
import time
from collections.abc import Iterator, Sequence
from typing import NamedTuple, Protocol, Self

from rich import box
from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.live import Live
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from ...actors.host.logging import stamp
from ...client.status import Answer, Leadership, facts, latest_members
from ...cluster.child import ChildState
from ...config import NodeAddress
from ...messages.client import ListedMember, Status
from .trends import Trends, values_of

FRAME_S = 0.25

LINES_BELOW = 3
"""The lines below the events: a gap, the hint, and the line that the cursor is in."""

EVENTS_MAX = 8
"""How many of the latest events are shown; a low terminal shows fewer."""

ROLE_STYLES = {
    "leader": "bold green",
    "candidate": "bold yellow",
    "pre-candidate": "yellow",
    "follower": "default",
    "waiting": "yellow",
    "new": "red",
}

SILENT_STYLES = {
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
    "nobody leads": "yellow",
    "it starts again": "red",
    "refused": "red",
    "giving up": "red",
}

WIDTH = 160
"""Columns of a table that does not go to a terminal."""


NO_MEMBER = "no member"
"""A node that only the configuration has."""

OUTSIDE = {NO_MEMBER, "removed"}


class NodeView(NamedTuple):
    """What is known of one node; a node on another machine has no state here."""

    address: NodeAddress
    state: ChildState | None
    pid: int | None
    answer: Answer | None
    refusal: str = ""  # why it refuses to run, if it does


class View(NamedTuple):
    """What is known of a cluster."""

    cluster: str
    leadership: Leadership
    nodes: tuple[NodeView, ...]
    events: tuple[str, ...]
    configured: tuple[NodeAddress, ...] = ()  # those that this machine knows; empty: all

    def kind(self, node: NodeView) -> str:
        """What Raft takes the node for (K9); empty if no node tells."""
        kinds = {member.node: member.kind for member in self.listed}
        return kinds.get(node.address.node_id, NO_MEMBER) if kinds else ""

    def differences(self) -> Iterator[str]:
        """Where members and configuration differ, and what mends it (K9)."""
        for node in self.nodes:
            has_reason = node.answer and node.answer.status.reason
            name = node.address.name
            if self.kind(node) == "removed":
                yield f"{name} is no member any more: take it out of the configuration"
            elif self.kind(node) == NO_MEMBER and not has_reason:
                yield f"{name} is only in the configuration: `kvorum add {name}` lets it join"
        known = {at.node_id: at for at in self.configured or [node.address for node in self.nodes]}
        for member in self.listed:
            if member.kind == "removed":
                continue
            if member.node not in known:
                at = f", at {member.client}" if member.client else ""
                name = member.name or f"node {member.node}"
                yield f"{name} belongs to the cluster too{at}: write it into the configuration"
            elif member.client not in {"", known[member.node].client}:
                yield f"{member.name} is at {member.client} now: write that into the configuration"

    def lags(self) -> Iterator[str]:
        """Which members have not applied all that is committed."""
        members = [node for node in self.nodes if self.kind(node) not in OUTSIDE]
        statuses = [node.answer.status for node in members if node.answer]
        committed = max((status.commit_index for status in statuses), default=0)
        for status in statuses:
            if (behind := committed - status.applied_index) > 0:
                yield f"{status.name} is {behind:,} behind the commit index"

    @property
    def listed(self) -> tuple[ListedMember, ...]:
        """The members, as the node that has applied most lists them."""
        return latest_members(node.answer for node in self.nodes if node.answer)[1]


class Screen(Protocol):
    """Where a supervisor shows its cluster."""

    is_live: bool
    """Whether it shows what nodes count."""

    def add_event(self, event: str) -> None:
        """Show an event."""

    def show(self, view: View) -> None:
        """Show the present state; called several times a second."""


def console() -> Console:
    """The standard output, for tables."""
    return Console(width=None if sys.stdout.isatty() else WIDTH)


class LineScreen:
    """Prints one line for each event, for a log file."""

    is_live = False

    def __init__(self, form: str) -> None:
        """In the form "human" or "json", as in the nodes' logs."""
        self._form = form

    def add_event(self, event: str) -> None:
        """Print a line."""
        line = f"{stamp()} {event}"
        if self._form == "json":
            head = {"time": stamp(), "level": "info", "node": "launcher"}
            line = json.dumps(head | {"event": event})
        print(line, flush=True)

    def show(self, view: View) -> None:
        """Nothing: a log has only events."""


class LiveScreen:
    """Redraws a table on a terminal a few times a second."""

    is_live = True

    def __init__(self, console: Console, hint: str, farewell: str) -> None:
        """The hint is the last line of the table; at the end the farewell replaces it."""
        self._live = Live(console=console, auto_refresh=False)
        self._trends = Trends()
        self._hint = hint
        self._farewell = farewell
        self._shown: View | None = None
        self._due_at = 0.0

    def __enter__(self) -> Self:
        """Start drawing."""
        self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Leave the last picture on the terminal."""
        if self._shown:
            self._live.update(self._picture(self._shown, self._farewell))
        self._live.stop()

    def add_event(self, event: str) -> None:  # noqa: ARG002 - the view has it
        """Redraw at once."""
        self._due_at = 0.0

    def show(self, view: View) -> None:
        """Redraw if it is time."""
        self._shown = view
        now = time.monotonic()
        answers = {node.address.node_id: node.answer for node in view.nodes if node.answer}
        values = values_of(answers)
        known = {node.address.name: values.get(node.address.node_id, {}) for node in view.nodes}
        self._trends.add(known, now)
        if now >= self._due_at:
            self._due_at = now + FRAME_S
            self._live.update(self._picture(view, self._hint), refresh=True)

    def _picture(self, view: View, hint: str) -> RenderableType:
        """The nodes, how they have fared, the latest events, and a hint for the user."""
        console = self._live.console
        trends = self._trends.table([node.address.name for node in view.nodes], console.width)
        nodes = Group(overview(view), Padding(trends, (0, 0, 1, 1)))
        left = console.height - len(console.render_lines(nodes)) - LINES_BELOW
        events: list[Text] = []
        for event in reversed(view.events[-EVENTS_MAX:]):
            text = Text(event, _style(event))
            left -= len(console.render_lines(text))
            if left < 0:
                break
            events.insert(0, text)
        gap = [Text()] if events else []
        return Group(nodes, *events, *gap, Text(hint, "dim"))


def overview(view: View) -> RenderableType:
    """The table of nodes with a headline, and why some of them do not take part or do not run."""
    answers = [node.answer.status for node in view.nodes if node.answer]
    reasons = dict.fromkeys(reason_of(status) for status in answers if status.reason)
    refused = [node for node in view.nodes if node.refusal]
    refusals = [f"{node.address.name} does not run: {node.refusal}" for node in refused]
    lines = [Text(reason, "yellow") for reason in (*reasons, *refusals, *view.differences())]
    return Group(headline(view), table(view), *lines)


def reason_of(status: Status) -> str:
    """Why a node does not take part; the node's name replaces a leading "it"."""
    subject, _, rest = status.reason.partition(" ")
    return f"{status.name} {rest}" if subject == "it" else status.reason


def headline(view: View) -> Text:
    """The leader, and the number of nodes that answer."""
    if all(node.state is ChildState.STOPPED for node in view.nodes):
        return Text.assemble((view.cluster, "bold"), "   ", "stopped")
    leader, term = view.leadership
    members = [node for node in view.nodes if view.kind(node) not in OUTSIDE]
    answering = sum(1 for node in members if node.answer)
    leading = (f"{leader} leads term {term}", "green") if leader else ("nobody leads", "yellow")
    share = f"{answering} of {len(members)} nodes answer"
    return Text.assemble((view.cluster, "bold"), "   ", leading, "   ", share)


class Fitting:
    """Of several tables the first that the terminal has room for, or else the last."""

    def __init__(self, *tables: Table) -> None:
        self._tables = tables

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        """Called by rich."""
        unbound = options.update(max_width=sys.maxsize)
        for table in self._tables:
            if console.measure(table, options=unbound).maximum <= options.max_width:
                break
        yield table


COUNTS = ("term", "commit", "applied", "pid", "client")


def table(view: View) -> RenderableType:
    """A row for each node, in 80 columns; in fewer, what matters less is left out."""
    return Fitting(*(_table(view, COUNTS[:count]) for count in range(len(COUNTS), 0, -1)))


def _table(view: View, columns: Sequence[str]) -> Table:
    grid = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), header_style="dim", border_style="dim")
    for column in ("node", "role"):
        grid.add_column(column, no_wrap=True)
    for column in columns:
        grid.add_column(column, no_wrap=True, justify="left" if column == "client" else "right")
    for node in view.nodes:
        role, known = _role(node, view.kind(node)), _known(node)
        name = Text(node.address.name, role.style if node.answer else "default")
        grid.add_row(name, role, *(known.get(column, "") for column in columns))
    return grid


def as_json(view: View) -> str:
    """The output of `status --json`; unknown values are null."""
    leader, term = view.leadership
    nodes = [_object(node, view.kind(node)) for node in view.nodes]
    return json.dumps({"cluster": view.cluster, "leader": leader, "term": term, "nodes": nodes})


def _role(node: NodeView, kind: str) -> Text:
    """The role of a node, or the state of its process if it does not answer."""
    if node.state is ChildState.CUT_OFF:
        return Text(node.state.value, "yellow")
    if node.answer:
        role = node.answer.status.role
        if kind not in {"", "voter"} and role in {"follower", "pre-candidate"}:
            return Text(kind, "yellow")
        return Text(role, ROLE_STYLES.get(role, "default"))
    if node.state is ChildState.RUNNING:
        return Text("no answer", "yellow")
    return Text(node.state.value if node.state else "not reached", SILENT_STYLES[node.state])


def _known(node: NodeView) -> dict[str, str | Text]:
    """What is known, by column."""
    known: dict[str, str | Text] = {
        "pid": str(node.pid or ""),
        "client": Text(node.address.client, "dim"),
    }
    if node.answer:
        status = node.answer.status
        known["term"] = str(status.term)
        known["commit"] = str(status.commit_index)
        known["applied"] = str(status.applied_index)
    return known


def _style(event: str) -> str:
    """The colour of an event."""
    return next((style for word, style in EVENT_STYLES.items() if word in event), "default")


def _object(node: NodeView, kind: str) -> dict[str, object]:
    address = node.address
    known = facts(node.answer.status if node.answer else None) | {"pid": node.pid}
    known["reason"] = known["reason"] or node.refusal or None
    head = {"name": address.name, "id": address.node_id, "member": kind or None}
    return head | known | {"client": address.client, "peer": address.peer}
