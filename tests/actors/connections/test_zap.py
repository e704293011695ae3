"""Which connections a node accepts."""

import os
import resource
from pathlib import Path

import pytest
import zmq
from zmq.utils import z85

from kvorum.actors.connections.zap import OK, REFUSED, ZapActor
from kvorum.actors.loop import send
from kvorum.host.logging import EventLog
from kvorum.net.sockets import CLIENT_DOMAIN, PEER_DOMAIN, ZAP_ENDPOINT
from kvorum.platforms.descriptors import DESCRIPTORS_RESERVED
from tests.support.waiting import until

PUBLIC_KEY = z85.decode(zmq.curve_keypair()[0])


@pytest.fixture
def context():
    """The context shared by the handler and the requests."""
    with zmq.Context() as created:
        yield created


@pytest.fixture
def zap(context):
    """The ZAP handler."""
    created = ZapActor(context, EventLog("node1", "info", "human"))
    yield created
    created.close()


def request_for(domain=CLIENT_DOMAIN, credentials=(b"NULL",)):
    """Build the request that libzmq sends for a new connection (RFC 27)."""
    return [b"", b"1.0", b"7", domain, b"127.0.0.1", b"", *credentials]


def authenticate(context, zap, domain, credentials=(b"NULL",)):
    """Send a request to the handler, and return the status code."""
    (requests, handle), *_ = zap.sockets().items()
    with context.socket(zmq.DEALER) as dealer:
        dealer.connect(ZAP_ENDPOINT)
        dealer.send_multipart(request_for(domain, credentials))
        handle(requests.recv_multipart())
        _, _, request_id, code, *_ = dealer.recv_multipart()
    assert request_id == b"7"
    return code


def test_clients_need_no_key_and_unknown_domains_are_refused(context, zap):
    assert authenticate(context, zap, CLIENT_DOMAIN) == OK
    assert authenticate(context, zap, b"another") == REFUSED


def test_clients_are_refused_before_peers_when_descriptors_run_low(
    context, zap, monkeypatch, capsys
):
    with Path(os.devnull).open() as lowest:
        limit = lowest.fileno() + DESCRIPTORS_RESERVED
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    assert authenticate(context, zap, CLIENT_DOMAIN) == REFUSED
    assert authenticate(context, zap, PEER_DOMAIN, [b"CURVE", PUBLIC_KEY]) == OK
    zap.tick()
    assert "too many clients new=1" in capsys.readouterr().err

    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit + 100, limit + 100))
    assert authenticate(context, zap, CLIENT_DOMAIN) == OK


def test_a_peer_without_a_key_is_refused_and_logged(context, zap, capsys):
    assert authenticate(context, zap, PEER_DOMAIN, [b"CURVE", PUBLIC_KEY]) == OK
    zap.tick()
    assert capsys.readouterr().err == ""

    assert authenticate(context, zap, PEER_DOMAIN) == REFUSED
    zap.tick()
    assert "authentication failed new=1" in capsys.readouterr().err


def test_a_connection_may_be_closed_during_its_request(context, zap):
    """Otherwise a client could stop the node by disconnecting at the right moment."""
    (requests, handle), *_ = zap.sockets().items()
    with context.socket(zmq.DEALER) as dealer:
        dealer.connect(ZAP_ENDPOINT)
        dealer.send_multipart(request_for())
        request = requests.recv_multipart()
    until(lambda: not send(requests, [request[0], b"still there?"]), what="the disconnect")

    handle(request)
