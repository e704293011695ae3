"""Measurements of disks and networks. None of them changes a cluster or leaves a file."""

import os
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path

from ...client import Clerk, NotApplied, Target
from ...client._sync.link import perform
from ...client.admin.nodes import read_raft_view
from ...messages.client import RECEIVED, SENT, TraceRow
from ...messages.codec import TAGS
from ...messages.hello import node_of
from ...messages.peer import Heartbeat, HeartbeatReply
from ...net.addresses import look_up
from ...platforms.files import sync

PROBE_S = 1.5
"""How long a connection attempt, a series of syncs or a trace of answered heartbeats may take."""

SYNCS, CONNECTIONS, HEARTBEATS = 50, 3, 4
"""The number of samples that each measurement aims for."""

TRACE_POLL_S = 0.2

UNANSWERED_S = 1.0
"""A follower is not blamed for the heartbeats that were sent this shortly before a trace ended."""


def in_background[T](function: Callable[[], T], timeout_s: float) -> Callable[[], T | OSError]:
    """Start `function`, and return a function that waits for its result or its `OSError`.

    A hung disk or DNS server cannot be interrupted, so the thread is abandoned after `timeout_s`.
    """
    future: Future[T] = Future()
    deadline = time.monotonic() + timeout_s

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 - `wait` raises it again
            future.set_exception(error)

    def wait() -> T | OSError:
        try:
            return future.result(max(0, deadline - time.monotonic()))
        except OSError as error:  # includes TimeoutError
            return error

    threading.Thread(target=run, daemon=True).start()
    return wait


def sync_times_ms(directory: Path) -> list[float]:
    """Time synced writes to an unnamed file in the directory, and return the times, sorted."""
    times: list[float] = []
    deadline = time.monotonic() + PROBE_S
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        while len(times) < SYNCS and time.monotonic() < deadline:
            started = time.monotonic()
            file.write(os.urandom(4_096))
            sync(file.fileno())
            times.append(1000 * (time.monotonic() - started))
    return sorted(times)


def connect_time_ms(host: str, port: int) -> tuple[float, bool]:
    """Return the round-trip time to a host, and whether it listens on the TCP port.

    Raises:
        OSError: The host is unknown or unreachable.
    """
    address = look_up(host)[0], port
    times: list[float] = []
    is_listening = True
    while len(times) < CONNECTIONS and sum(times) < PROBE_S / CONNECTIONS:
        started = time.monotonic()
        try:
            socket.create_connection(address, PROBE_S).close()
        except ConnectionRefusedError:  # a refusal takes one round trip too
            is_listening = False
        times.append(time.monotonic() - started)
    return 1000 * min(times), is_listening


def heartbeat_times_ms(
    leader: Target, followers: Collection[int], timeout_s: float
) -> dict[int, float | None]:
    """Return the shortest round trip of the leader's heartbeats to each follower, by node ID.

    The time is None if a follower does not reply within `timeout_s`. It is missing if it could not
    be measured.
    """
    rows: list[TraceRow] = []
    times: dict[int, list[float]] = {}
    with suppress(NotApplied), Clerk(leader) as clerk:
        (endpoint,) = leader.endpoints
        started = now_us = perform(clerk, read_raft_view(endpoint, timeout=timeout_s)).clock_us
        while now_us - started < max(PROBE_S, timeout_s) * 1e6:
            time.sleep(TRACE_POLL_S)
            view = perform(clerk, read_raft_view(endpoint, after=now_us, timeout=timeout_s))
            rows, now_us = [*rows, *view.trace], view.clock_us
            times = _round_trips_ms(rows, now_us - int(UNANSWERED_S * 1e6))
            samples_min = HEARTBEATS if now_us - started < PROBE_S * 1e6 else 1
            if all(len(times.get(node, ())) >= samples_min for node in followers):
                break
    return {node: min(samples, default=None) for node, samples in times.items()}


def _round_trips_ms(trace: Iterable[TraceRow], overdue_us: int) -> dict[int, list[float]]:
    """Return the round-trip times of the heartbeats in a message trace, by node ID.

    A node that never replied maps to an empty list if a heartbeat was sent to it before the time
    `overdue_us`. Otherwise it is omitted, because its reply may still arrive.
    """
    sent: dict[tuple[int, int], int] = {}
    times: dict[int, list[float]] = {}
    for at_us, direction, server, tag, *_, number in trace:
        node = node_of(server)
        if (direction, tag) == (SENT, TAGS[Heartbeat]) and number:
            sent[node, number] = at_us
            if at_us < overdue_us:
                times.setdefault(node, [])
        elif (direction, tag) == (RECEIVED, TAGS[HeartbeatReply]) and (node, number) in sent:
            times.setdefault(node, []).append((at_us - sent[node, number]) / 1000)
    return times
