"""actors/net/zap.py: which connections a node accepts."""

import os
import resource
import time
from pathlib import Path

import pytest
import zmq
from zmq.utils import z85

from kvorum.actors.host.logging import EventLog
from kvorum.actors.host.resources import DESCRIPTORS_RESERVED
from kvorum.actors.loop import send
from kvorum.actors.net.keys import make_key, peer_port_keys
from kvorum.actors.net.sockets import CLIENT_DOMAIN, PEER_DOMAIN, ZAP_ENDPOINT
from kvorum.actors.net.zap import OK, REFUSED, ZapActor

DEADLINE_S = 30.0


@pytest.fixture
def context():
    """The context of the handler and of libzmq's requests."""
    with zmq.Context() as made:
        yield made


@pytest.fixture
def key(tmp_path):
    """The key of a cluster whose members share it."""
    return make_key(tmp_path)._replace(has_member_keys=False)


@pytest.fixture
def zap(context, key):
    """The handler."""
    made = ZapActor(context, key, EventLog("node1", "info", "human"))
    yield made
    made.close()


def request_for(domain=CLIENT_DOMAIN, credentials=(b"NULL",)):
    """The request of libzmq for each new connection (RFC 27)."""
    return [b"", b"1.0", b"7", domain, b"127.0.0.1", b"", *credentials]


def ask(context, zap, domain, credentials=(b"NULL",)):
    """Send a request to the handler; returns the status code."""
    (requests, answer), *_ = zap.sockets().items()
    with context.socket(zmq.DEALER) as asker:
        asker.connect(ZAP_ENDPOINT)
        asker.send_multipart(request_for(domain, credentials))
        answer(requests.recv_multipart())
        _, _, request_id, code, *_ = asker.recv_multipart()
    assert request_id == b"7"
    return code


def test_clients_need_no_key(context, zap):
    """An unknown domain is refused: this node has no such port."""
    assert ask(context, zap, CLIENT_DOMAIN) == OK
    assert ask(context, zap, b"another") == REFUSED


def test_clients_leave_descriptors_for_the_other_nodes(context, zap, key, monkeypatch, capsys):
    """A node that only clients can reach is lost to its cluster."""
    with Path(os.devnull).open() as lowest:
        limit = lowest.fileno() + DESCRIPTORS_RESERVED
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    assert ask(context, zap, CLIENT_DOMAIN) == REFUSED
    assert ask(context, zap, PEER_DOMAIN, [b"CURVE", peer_port_keys(key).public]) == OK
    zap.tick()
    assert "too many clients new=1" in capsys.readouterr().err

    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit + 100, limit + 100))
    assert ask(context, zap, CLIENT_DOMAIN) == OK


def test_where_members_share_a_key_no_other_one_is_admitted(context, zap, key, capsys):
    """K7: otherwise a stranger could vote; the node logs refused connections."""
    other_key, _ = zmq.curve_keypair()
    assert ask(context, zap, PEER_DOMAIN, [b"CURVE", peer_port_keys(key).public]) == OK
    zap.tick()
    assert capsys.readouterr().err == ""

    assert ask(context, zap, PEER_DOMAIN, [b"CURVE", z85.decode(other_key)]) == REFUSED
    assert ask(context, zap, PEER_DOMAIN) == REFUSED
    zap.tick()
    assert "strangers refused new=2" in capsys.readouterr().err


def test_a_connection_may_be_closed_during_its_request(context, zap):
    """Otherwise a client could end the node by disconnecting at the right moment (O5)."""
    (requests, answer), *_ = zap.sockets().items()
    with context.socket(zmq.DEALER) as asker:
        asker.connect(ZAP_ENDPOINT)
        asker.send_multipart(request_for())
        request = requests.recv_multipart()
    deadline = time.monotonic() + DEADLINE_S
    while send(requests, [request[0], b"still there?"]):
        assert time.monotonic() < deadline, "the end is never noticed"

    answer(request)
