"""Connections that a proxy keeps open although nothing arrives, or whose handshake it spoils."""

import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from kvorum import AsyncClerk, Clerk, ErrorCode, Unavailable
from kvorum.actors.clerk import connections
from kvorum.config import split_endpoint
from tests.cluster.network.conftest import PEER_OFFSET, ForwardedCluster
from tests.support.ports import reserve_base_port
from tests.support.relay import Relay
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

STUCK_S = 1.0


@pytest.fixture
def node(forwarded, monkeypatch) -> ForwardedCluster:
    monkeypatch.setattr(connections, "STUCK_S", STUCK_S)
    cluster: ForwardedCluster = forwarded(1)
    cluster.start()
    return cluster


@pytest.fixture
def sidecar(node) -> Iterator[Relay]:
    """A proxy at the node's advertised address."""
    with Relay(node.published[0], int(split_endpoint(node.advertised[0])[1])) as relay:
        yield relay


def test_a_clerk_that_only_watches_replaces_a_stuck_connection(sidecar):
    with Clerk(sidecar.endpoint, timeout=DEADLINE_S) as db:
        revision = db.put("key", "before")
        events: list[bytes | None] = []
        with db.watch(key="key", after=revision - 1) as watch:
            watch.each(lambda event: events.append(event.value))
            until(lambda: events)
            sidecar.get_stuck()
            with Clerk(sidecar.endpoint, timeout=DEADLINE_S) as other:
                other.put("key", "after")
            until(lambda: events == [b"before", b"after"])


def test_each_replacement_doubles_the_limit(sidecar):
    with Clerk(sidecar.endpoint, timeout=DEADLINE_S) as db:
        db.get("key")
        for limit_s in (STUCK_S, 2 * STUCK_S, 4 * STUCK_S):
            sidecar.get_stuck()
            started = time.monotonic()
            db.get("key")
            assert time.monotonic() - started >= limit_s


def test_a_doubled_limit_is_forgotten(sidecar, monkeypatch):
    monkeypatch.setattr(connections, "STUCK_MEMORY_S", 0)
    monkeypatch.setattr(connections, "STUCK_S", 0.25)
    with Clerk(sidecar.endpoint, timeout=DEADLINE_S) as db:
        for _ in range(10):  # the last one would otherwise take two minutes
            db.get("key")
            sidecar.get_stuck()


def test_a_request_other_than_hello_may_go_unanswered(sidecar):
    """A node answers a request for a defragmentation only when it has finished."""
    with Clerk(sidecar.endpoint, timeout=DEADLINE_S) as db:
        db.admin.status(sidecar.endpoint, timeout=DEADLINE_S)
        sidecar.get_stuck()
        accepted = sidecar.accepted
        with pytest.raises(Unavailable):
            db.admin.status(sidecar.endpoint, timeout=3 * STUCK_S)
        assert sidecar.accepted == accepted


def test_a_connection_that_takes_over_is_replaced_if_its_handshake_fails(sidecar, monkeypatch):
    monkeypatch.setattr(connections, "DOWN_S_MAX", 0.5)
    with Clerk(sidecar.endpoint, timeout=DEADLINE_S) as db, ThreadPoolExecutor() as threads:
        db.put("key", "value")
        sidecar.get_stuck()
        sidecar.has_route = False
        accepted = sidecar.accepted
        read = threads.submit(db.get, "key")
        until(lambda: sidecar.accepted > accepted)

        sidecar.has_route = True
        assert read.result() == b"value"


async def test_a_failed_handshake_is_retried(sidecar, monkeypatch):
    monkeypatch.setattr(connections, "DOWN_S_MAX", 0.5)
    sidecar.has_route = False
    async with AsyncClerk(sidecar.endpoint, timeout=DEADLINE_S) as db:
        with pytest.raises(Unavailable, match=sidecar.endpoint):
            await db.get("key", timeout=2)

        sidecar.has_route = True
        await db.put("key", "value")


def test_a_paused_node_stays_connected_but_silent(node, sidecar):
    with Clerk(sidecar.endpoint, timeout=DEADLINE_S) as db:
        db.get("key")
        accepted = sidecar.accepted
        node.processes[1].send_signal(signal.SIGSTOP)
        os.waitpid(node.processes[1].pid, os.WUNTRACED)
        with pytest.raises(Unavailable, match="connected but silent") as failure:
            db.get("key", timeout=4 * STUCK_S)
        assert failure.value.code is ErrorCode.NOT_RESPONDING
        assert sidecar.accepted > accepted

        node.processes[1].send_signal(signal.SIGCONT)
        db.get("key")


@pytest.mark.exhaustive
def test_nodes_replace_their_stuck_connections_and_elect_a_leader(forwarded):
    cluster, base = forwarded(3), reserve_base_port(3)
    with ExitStack() as stack:
        relays = [
            stack.enter_context(Relay(peer, base + PEER_OFFSET + node))
            for node, peer in enumerate(cluster.peers, 1)
        ]
        cluster.start(advertised_peer_base=base)
        db = stack.enter_context(Clerk(cluster.published, timeout=DEADLINE_S))
        db.put("key", "before")
        for relay in relays:
            relay.get_stuck()
        until(lambda: db.admin.leader() is None)

        db.put("key", "after")
