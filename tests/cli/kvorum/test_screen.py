"""The table of nodes."""

import pytest
from rich.console import Console

from kvorum.cli.kvorum.screen import table
from kvorum.client.status import Leadership
from kvorum.cluster.child import ChildState
from kvorum.cluster.view import ClusterView, NodeView
from kvorum.config import local_nodes

VIEW = ClusterView(
    "kvorum",
    Leadership("node1", 3),
    tuple(NodeView(node, ChildState.KILLED, 4711, None) for node in local_nodes(7100, 3)),
)


@pytest.mark.parametrize(
    ("width", "columns"),
    [
        (80, ["node", "role", "term", "commit", "applied", "pid", "client"]),
        (50, ["node", "role", "term", "commit", "applied", "pid"]),
        (30, ["node", "role", "term", "commit"]),
    ],
)
def test_narrow_terminal_drops_columns_instead_of_truncating_cells(width, columns):
    console = Console(width=width)
    with console.capture() as captured:
        console.print(table(VIEW))

    assert captured.get().splitlines()[1].split() == columns
    assert "…" not in captured.get()
