"""Runs a node's etcd gateway in a child process, and keeps it serving (decision 0032).

The two processes share a socket pair, the *channel*. The gateway's event loop sends its health
over it as a heartbeat, so silence means that it hangs. The gateway stops when the channel closes.
"""

import json
import selectors
import socket
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

import msgspec

from ...host.logging import EventLog
from ...messages.client import CounterList
from ...messages.gateway_health import GatewayHealth, GatewayState
from ...net.sockets import PortUnavailable, listen

HEARTBEAT_S = 1.0

HUNG_HEARTBEATS = 10
"""A gateway is reported as hung once it has missed this many heartbeats in a row."""

REPLACE_HEARTBEATS = 30
"""A gateway is replaced once it has missed this many. That disconnects all of its clients."""

STARTUP_HEARTBEATS = 60
"""A new gateway, which may start on a busy machine, is replaced once it has missed this many."""

RESTART_DELAY_S = 1.0
"""The delay before replacing a gateway, or before trying a port again that was unavailable."""

FAILED_START_DELAY_S = 4.0
"""The further delay after a gateway could not start. Each attempt costs a new interpreter."""

STOP_S = 2.0
"""How long a gateway has to exit before it is killed."""

READ_BYTES = 4_096


def send_health(channel: socket.socket, health: GatewayHealth) -> None:
    """Send a heartbeat from a gateway to its node, unless the node is paused or has exited."""
    with suppress(OSError):
        channel.send(json.dumps(health).encode() + b"\n", socket.MSG_DONTWAIT)


class Sidecar:
    """Supervises a gateway from a thread in its node's process.

    Args:
        address: The host and the port to listen at.
        command: Runs the gateway, given the descriptors of the listener and of the channel.
        log: The node's event log.
    """

    def __init__(self, address: tuple[str, int], command: Sequence[str], log: EventLog) -> None:
        self._address = address
        self._command = command
        self._log = log
        self._stopping, self._stop = socket.socketpair()  # readable once the other end is closed
        self._lock = threading.Lock()  # for the next two, which the node's threads read
        self._health = GatewayHealth(GatewayState.STARTING)
        self._outages = 0

    @contextmanager
    def running(self) -> Iterator[None]:
        """Open the port, and run the gateway during the `with` block."""
        thread = threading.Thread(target=self._supervise, args=(self._listen(),), daemon=True)
        thread.start()
        try:
            yield
        finally:
            self._stop.close()
            thread.join(2 * STOP_S)
            self._stopping.close()

    def counters(self) -> CounterList:
        """Return the gateway's health. Any thread may call this."""
        with self._lock:
            return (*self._health.counters(), ("etcd_gateway_outages", self._outages))

    def _supervise(self, listener: socket.socket | None) -> None:
        while True:
            # Clients wait for a replacement on the open port. If it cannot start, they had better
            # be refused, so that they try another node.
            if listener and not self._run_gateway(listener):
                listener.close()
                listener = None
                self._wait(FAILED_START_DELAY_S)
            if self._stopping in self._wait(RESTART_DELAY_S):
                break
            listener = listener or self._listen()
        if listener:
            listener.close()

    def _listen(self) -> socket.socket | None:
        try:
            return listen(*self._address)
        except PortUnavailable as error:
            self._update(GatewayHealth(GatewayState.PORT_UNAVAILABLE, str(error)))
            return None

    def _run_gateway(self, listener: socket.socket) -> bool:
        """Run one process until it exits or hangs, or the node stops. Return whether it started."""
        try:
            with _gateway_process(self._command, listener) as channel:
                return self._follow(channel)
        except OSError as error:
            self._update(GatewayHealth(GatewayState.EXITED, f"cannot run its process: {error}"))
            return False

    def _follow(self, channel: socket.socket) -> bool:
        has_started = False
        missed = 0  # counted, not timed, so that a pause of the whole machine is not a hang
        unparsed = b""
        while missed < (REPLACE_HEARTBEATS if has_started else STARTUP_HEARTBEATS):
            readable = self._wait(HEARTBEAT_S, channel)
            if self._stopping in readable:
                return has_started
            if not readable:
                missed += 1
                if has_started and missed == HUNG_HEARTBEATS:
                    self._update(GatewayHealth(GatewayState.HUNG, "it does not respond"))
                continue
            received = channel.recv(READ_BYTES)
            if not received:
                self._update(GatewayHealth(GatewayState.EXITED, "its process has exited"))
                return has_started
            missed = 0
            *lines, unparsed = (unparsed + received).split(b"\n")
            for health in _decode(lines):
                self._update(health)
                if health.state is GatewayState.BAD_SETTINGS:
                    return False
                has_started = True
        self._update(GatewayHealth(GatewayState.HUNG, "it does not respond, so it is replaced"))
        return has_started

    def _wait(self, timeout_s: float, *sockets: socket.socket) -> list[object]:
        """Wait until the node stops or one of `sockets` is readable. Return the readable ones."""
        with selectors.PollSelector() as selector:  # a node has too many descriptors for select()
            for each in (self._stopping, *sockets):
                selector.register(each, selectors.EVENT_READ)
            return [key.fileobj for key, _ in selector.select(timeout_s)]

    def _update(self, health: GatewayHealth) -> None:
        is_serving = health.state is GatewayState.SERVING
        with self._lock:
            previous = self._health
            self._health = health
            if previous.state is GatewayState.SERVING and not is_serving:
                self._outages += 1
        if (health.state, health.reason) == (previous.state, previous.reason):
            return
        if is_serving:
            self._log.event("gateway_serving", gateway="etcd")
        else:
            self._log.event("gateway_unavailable", "warning", gateway="etcd", reason=health.reason)


def _decode(lines: list[bytes]) -> Iterator[GatewayHealth]:
    for line in lines:
        with suppress(msgspec.DecodeError):  # a full channel may have cut a heartbeat short
            yield msgspec.json.decode(line, type=GatewayHealth)


@contextmanager
def _gateway_process(command: Sequence[str], listener: socket.socket) -> Iterator[socket.socket]:
    """Run a gateway during the `with` block, and yield the node's end of the channel."""
    channel, gateways_end = socket.socketpair()
    with channel:
        with gateways_end:
            inherited = (listener.fileno(), gateways_end.fileno())
            arguments = [*command, *map(str, inherited)]
            process = subprocess.Popen(arguments, pass_fds=inherited)  # noqa: S603 - trusted
        try:
            yield channel
        finally:
            channel.close()
            with suppress(subprocess.TimeoutExpired):
                process.wait(STOP_S)
            process.kill()
            process.wait()
