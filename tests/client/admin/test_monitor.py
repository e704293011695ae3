"""How the monitor follows a cluster's members, and tells slow nodes from dead ones."""

from kvorum.actors.clerk.poller import (
    NO_RATES,
    SILENCE_S_MIN,
    SLOW_MEMORY_S,
    FailureDetector,
    NodeReport,
    rates_between,
)
from kvorum.client.admin.monitor import ClusterMonitor
from kvorum.config import local_nodes
from kvorum.messages.client import ListedMember, Status
from kvorum.net.curve import WITHOUT_KEY


def test_a_slow_node_stays_up_until_it_is_silent_for_much_longer():
    detector, now = FailureDetector(), 0.0
    for silence_s in (0.1, 0.3, 0.8, 0.1, 2.0, 0.1, 1.5):
        detector.on_request(now)
        now += silence_s
        assert not detector.is_down(now)
        detector.on_response(now)
    detector.on_request(now)
    detector.on_request(now + 5)
    assert detector.is_down(now + 6.1)

    now += 2 * SLOW_MEMORY_S  # an outage, which does not make the node slow
    detector.on_response(now)
    assert not detector.is_down(now + 60)  # nobody has asked
    detector.on_request(now)
    assert detector.is_down(now + 1.1 * SILENCE_S_MIN)


def test_rates_come_from_counter_deltas_and_reset_on_restart():
    first = {"operations": 100, "reads": 50, "batch_answers": 10, "batch_answers_ns": 0}
    later = {"operations": 300, "reads": 60, "batch_answers": 20, "batch_answers_ns": 20_000_000}

    assert rates_between(first, later, 2) == (100, 5, 2)
    assert rates_between({}, first, 2) == rates_between(later, first, 2) == NO_RATES


def test_the_members_and_their_addresses_come_from_the_most_up_to_date_node(monkeypatch):
    nodes = local_nodes(7100, 3)
    old = [ListedMember(node.node_id, "voter", "", node.client, "") for node in nodes]
    new = [*old[:2], ListedMember(3, "learner", "node3", "127.0.0.1:3", "127.0.0.1:4")]

    def report(node, index, members):
        status = Status(1, "kvorum", node.node_id, node.name, "", 0, 1, 9, index, 9, 0, 0, 7)
        return {node.client: NodeReport(status, 0, tuple(members))}

    with ClusterMonitor("kvorum", nodes, None, WITHOUT_KEY) as monitor:
        reports = report(nodes[0], 8, old) | report(nodes[1], 9, new)
        monkeypatch.setattr(monitor.poller, "reports", lambda: reports)
        status = monitor.poll(0, only=())

    assert (status.kind(3), status.endpoint(3)) == ("learner", "127.0.0.1:3")
    assert status.listed_index == 9
