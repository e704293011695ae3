"""A node that is not a member yet polls the other nodes for their status and members."""

from contextlib import closing
from unittest.mock import Mock

import pytest
import zmq

from kvorum.actors.connections import probe as probe_module
from kvorum.actors.connections.probe import ClusterProbe, NodeProbe
from kvorum.messages.client import ListedMember, MemberList, MembersRequest, Status
from kvorum.messages.client_codec import decode_request, encode
from kvorum.net.curve import WITHOUT_KEY
from tests.support.waiting import until

NODES = {"behind": ("ours", 5), "latest": ("ours", 9), "foreign": ("theirs", 99)}
"""The cluster ID and applied index of each fake node."""


def members_at(index):
    """Build a member list whose only member has the ID `index`, to tell responses apart."""
    return (ListedMember(index, "voter", "added", "host:1", "host:2"),)


def respond(sockets):
    """Answer each waiting request, after a frame that is not a valid response."""
    for name, socket in sockets.items():
        cluster_id, index = NODES[name]
        status = Status(
            2, "kvorum", 1, name, "leader", 1, 1, index, index, index, 0, 0, 1, cluster_id
        )
        while socket.poll(0):
            client, frame = socket.recv_multipart()
            wants_members = isinstance(decode_request(frame), MembersRequest)
            reply = MemberList(1, members_at(index)) if wants_members else status
            socket.send_multipart([client, b"garbage"])
            socket.send_multipart([client, encode(reply)])


@pytest.fixture
def probe():
    """A probe to which all fake nodes have responded."""
    context = zmq.Context()
    sockets = {name: context.socket(zmq.ROUTER) for name in NODES}
    endpoints = {
        name: f"127.0.0.1:{socket.bind_to_random_port('tcp://127.0.0.1')}"
        for name, socket in sockets.items()
    }
    probe = ClusterProbe(context, endpoints, WITHOUT_KEY)

    def all_responded():
        respond(sockets)
        return len(probe.statuses()) == len(NODES)

    until(all_responded)
    yield probe
    probe.close()
    context.destroy(linger=0)


def test_the_latest_member_list_from_the_same_cluster_is_used(probe):
    assert probe.members("ours") == members_at(9)


def test_a_silent_node_has_no_status(probe, monkeypatch):
    monkeypatch.setattr(probe_module, "RECONNECT_S", 0.0)

    assert probe.statuses() == {}


@pytest.fixture
def dials_until(monkeypatch):
    """A function that polls a silent node for some seconds, and returns the dialled addresses."""
    clock, dialer = Mock(), Mock()
    dialer.return_value.socket.recv_multipart.side_effect = zmq.Again
    monkeypatch.setattr(probe_module, "time", clock)
    monkeypatch.setattr(probe_module, "Dialer", dialer)
    monkeypatch.setattr(probe_module, "send", Mock(return_value=False))

    def dials_until(endpoint: str, seconds: float) -> list[str]:
        dialer.reset_mock()
        clock.monotonic.return_value = 0
        with closing(NodeProbe(Mock(), "far", endpoint, WITHOUT_KEY)) as probe:
            for tenths in range(round(10 * seconds) + 1):
                clock.monotonic.return_value = tenths / 10
                probe.poll()
        return [call.args[1] for call in dialer.call_args_list]

    return dials_until


def test_a_new_connection_gets_time_for_its_handshake(dials_until):
    assert len(dials_until("127.0.0.1:1", 6.4)) == 1
    assert len(dials_until("127.0.0.1:1", 6.5)) == 2


def test_a_dead_address_of_a_host_name_does_not_get_that_time(dials_until, monkeypatch):
    def resolve(_endpoint, current="dead:1", *, has_failed=False, **_options: bool):
        return "next:1" if has_failed else current

    monkeypatch.setattr(probe_module, "resolve", resolve)

    assert dials_until("localhost:1", 1.5) == ["dead:1", "next:1"]
