"""How the monitor follows a cluster's members, and tells slow nodes from dead ones."""

from contextlib import closing
from unittest.mock import Mock, patch

import pytest

from kvorum.actors.clerk.poller import (
    NO_RATES,
    SILENCE_S_MIN,
    SLOW_MEMORY_S,
    FailureDetector,
    NodeReport,
    StatusPoller,
    rates_between,
)
from kvorum.client.admin import monitor as monitor_module
from kvorum.client.admin.monitor import ClusterMonitor, NodeStatus, monitor_of
from kvorum.config import NodeAddress, local_nodes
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


def test_a_node_is_not_overdue_before_a_lost_syn_has_been_resent(monkeypatch):
    clock = Mock(return_value=0)
    monkeypatch.setattr("kvorum.actors.clerk.poller.monotonic", clock)
    with closing(StatusPoller({"node1": "127.0.0.1:1"}, interval_s=1, timeout_s=5)) as poller:
        poller.turn()
        clock.return_value = 1.4  # the kernel resends it after a second, and a handshake follows
        assert not poller.is_overdue("node1")
        clock.return_value = 1.5
        assert poller.is_overdue("node1")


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


TUNNEL_PORT = 17_101
MEMBERS = (
    ListedMember(1, "voter", "node1", "127.0.0.1:17001", "127.0.0.1:17201"),  # added later
    ListedMember(2, "voter", "", "127.0.0.1:17002", ""),
    ListedMember(3, "removed", "", "", ""),
)


def answer_at(port, members=MEMBERS, *, node=1, pid=7, cluster_id="original"):
    """Return what `identify` finds at a port."""
    status = Status(1, "kvorum", node, f"node{node}", "follower", 0, 1, 9, 9, 9, 0, 0, pid)
    status = status._replace(cluster_id=cluster_id)
    address = NodeAddress(status.name, status.node, "127.0.0.1", port, 0)
    return NodeStatus(address, NodeReport(status, 0, members))


def port_of_first_node(given):
    """Return where the monitor polls node 1, once it has read that node's member list."""
    with monitor_of(given, WITHOUT_KEY) as monitor:
        reports = {monitor.status().endpoint(1): given[0].report}
        with patch.object(monitor.poller, "reports", return_value=reports):
            return monitor.poll(0, only=()).nodes[0].address.client_port


@pytest.mark.parametrize(
    ("at_advertised_address", "expected"),
    [
        pytest.param([answer_at(17_001)], 17_001, id="the same process"),
        pytest.param([answer_at(17_001, pid=8)], TUNNEL_PORT, id="a restored copy"),
        pytest.param([answer_at(17_001, cluster_id="other")], TUNNEL_PORT, id="another cluster"),
        pytest.param([answer_at(17_001, node=2)], TUNNEL_PORT, id="another node"),
        pytest.param([], TUNNEL_PORT, id="nothing"),
    ],
)
def test_a_node_keeps_its_given_endpoint_unless_its_process_answers_directly(
    monkeypatch, at_advertised_address, expected
):
    monkeypatch.setattr(monitor_module, "identify", lambda *_: at_advertised_address)
    assert port_of_first_node([answer_at(TUNNEL_PORT)]) == expected


def test_no_advertised_address_is_tried_if_every_member_has_answered(monkeypatch):
    monkeypatch.delattr(monitor_module, "identify")
    members = (MEMBERS[0]._replace(name="", peer=""), *MEMBERS[1:])
    given = [answer_at(TUNNEL_PORT, members), answer_at(17_102, members, node=2)]
    assert port_of_first_node(given) == TUNNEL_PORT


@pytest.mark.parametrize("advertised", ["192.0.2.1:7101", "no port:"], ids=["no key", "invalid"])
def test_an_advertised_address_that_cannot_be_used_is_not_an_error(advertised):
    members = (ListedMember(1, "voter", "", advertised, ""), MEMBERS[1])
    assert port_of_first_node([answer_at(TUNNEL_PORT, members)]) == TUNNEL_PORT
