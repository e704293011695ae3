"""The sparklines of the live view."""

from rich.console import Console

from kvorum.actors.clerk.poller import NodeReport, Rates
from kvorum.cli.kvorum.trends import (
    POINT_S,
    POINTS_MAX,
    Trends,
    format_value,
    samples_by_node,
    sparkline,
)
from kvorum.messages.client import Status

LEADER = Status(1, "kvorum", 2, "node2", "leader", 2, 3, 9, 9, 9, 0, 5, 4711)
FOLLOWER = LEADER._replace(node=1, name="node1", role="follower")


def lines_of(trends, width):
    """Render the table and return its lines."""
    console = Console(width=width)
    with console.capture() as captured:
        console.print(trends.table(["node1", "node2"], width))
    return [line.rstrip() for line in captured.get().splitlines()]


def test_sparkline_starts_at_zero_and_shows_gaps():
    assert sparkline([0, 5, None, 10], 10) == "▁▅ █"
    assert sparkline([0, 0], 0) == "▁▁"


def test_values_are_abbreviated():
    assert [format_value(bytes_, "memory") for bytes_ in (900, 61_300_000, 7_250_000_000)] == [
        "900 B",
        "61.3 MB",
        "7.25 GB",
    ]
    assert format_value(12_345.6, "writes/s") == "12,346"


def test_lag_of_a_dead_node_comes_from_the_leader():
    counters = {"behind_1": 0, "behind_3": 70, "memory_bytes": 5}
    answers = {
        1: NodeReport(FOLLOWER, 0.0, rates=Rates(4.0)),
        2: NodeReport(LEADER, 0.0, (), counters),
    }

    assert samples_by_node(answers) == {
        1: {"writes/s": 4.0, "lag": 0},
        2: {"lag": 0, "memory": 5},
        3: {"lag": 70},
    }


def test_sparklines_fill_the_terminal_and_share_a_scale():
    trends = Trends()
    for second in range(POINTS_MAX + 5):
        for moment in (0.0, 0.4 * POINT_S):
            trends.add({"node1": {"disk": 40}, "node2": {"disk": 80}}, second * POINT_S + moment)

    narrow, wide = lines_of(trends, 80), lines_of(trends, 200)
    assert narrow[2].endswith("    40 B ▅▅▅▅▅▅▅") and narrow[3].endswith("    80 B ███████")
    assert wide[3].count("█") == POINTS_MAX
    assert max(map(len, narrow)) < 80


def test_narrow_terminal_drops_metrics_instead_of_truncating_values():
    trends = Trends()
    trends.add({"node1": {"writes/s": 12_345, "memory": 5}, "node2": {"lag": 7}}, 0.0)

    head, _, row, _ = lines_of(trends, 50)
    assert head.split() == ["node", "writes/s", "lag"]
    assert row.split()[:2] == ["node1", "12,345"]
