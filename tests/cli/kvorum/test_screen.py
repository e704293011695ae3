"""The headline and the table of nodes."""

import pytest
from rich.console import Console

from kvorum.actors.clerk.poller import NodeReport
from kvorum.cli.kvorum.screen import headline, overview, table
from kvorum.client.admin.monitor import ClusterStatus, NodeStatus
from kvorum.config import local_nodes
from kvorum.messages.client import Status
from kvorum.messages.health import health_of
from kvorum.messages.supervisor import ChildState

VIEW = ClusterStatus(
    "kvorum",
    tuple(NodeStatus(node, None, ChildState.KILLED, 4711) for node in local_nodes(7100, 3)),
    {},
    {},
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


@pytest.mark.parametrize(
    ("counters", "ending"),
    [
        ({"revision": 1}, "nodes up"),
        ({"regions": 0}, "nodes up"),
        ({"regions": 4}, "nodes up   4 regions"),
        ({"regions": 4, "regions_without_leader": 1}, "nodes up   1 of 4 regions unavailable"),
    ],
)
def test_supervisors_headline_summarizes_the_regions_from_the_leaders_metrics(counters, ending):
    def node(index: int, role: str, counters: dict[str, int]) -> NodeStatus:
        address = VIEW.nodes[index].address
        status = Status(1, "kvorum", address.node_id, address.name, role, 2, 3, 4, 4, 4, 0, 0, 9)
        report = NodeReport(status, 0, health=health_of(counters))
        return NodeStatus(address, report, ChildState.RUNNING, 9)

    nodes = node(0, "follower", {"regions": 3}), node(1, "leader", counters), VIEW.nodes[2]

    assert headline(VIEW._replace(nodes=nodes)).plain.endswith(ending)


def test_nodes_that_wait_for_the_same_reason_share_one_warning():
    def waiting(node: NodeStatus) -> NodeStatus:
        address = node.address
        status = Status(1, "kvorum", address.node_id, address.name, "", 0, 0, 0, 0, 0, 0, 0, 0)
        report = NodeReport(status._replace(reason="waiting for node3"), 0, (), {})
        return NodeStatus(address, report, ChildState.RUNNING, 9)

    console = Console(width=80)
    with console.capture() as captured:
        console.print(overview(VIEW._replace(nodes=tuple(map(waiting, VIEW.nodes[:2])))))

    assert captured.get().splitlines()[-1] == "node1, node2: waiting for node3"
