"""Runs gateways, such as the web UI, on background threads in a node's process.

A gateway is imported when the node starts, because the package may be upgraded while the node runs.
It starts serving when its first client connects. A failure in a gateway never stops the node.
"""

import select
import socket
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Any, NamedTuple

from ...host.logging import EventLog
from ...net.sockets import PortUnavailable, listen

RETRY_S = 1.0
"""The delay before binding a port again if it is in use, for example by an exiting process."""

STOP_S = 1.0
"""How long a node waits for a gateway to stop. After that, the thread ends with the process."""

Serve = Callable[[socket.socket, socket.socket, Any], None]


class Gateway(NamedTuple):
    """The address and settings of an optional service of a node, such as the web UI.

    `module` names the module that implements the service. Its function
    `serve(listener, stopping, settings)` must run until the socket `stopping` becomes readable.
    """

    name: str
    host: str
    port: int
    module: str
    settings: Any


@contextmanager
def run_sidecars(gateways: Iterable[Gateway], log: EventLog) -> Iterator[None]:
    """Run a node's extra services, such as the web page, during the `with` block."""
    stopping, stop = socket.socketpair()
    threads = []
    for gateway in gateways:
        try:
            serve: Serve = import_module(gateway.module).serve
        except Exception:  # noqa: BLE001 - a gateway's failure must not stop the node
            _log_failure(gateway, log)
            continue
        listener = None
        try:
            listener = listen(gateway.host, gateway.port)
        except PortUnavailable as error:
            log.event("gateway_unavailable", "warning", gateway=gateway.name, reason=error)
        arguments = (gateway, serve, listener, stopping, log)
        threads.append(threading.Thread(target=_run, args=arguments, daemon=True))
        threads[-1].start()
    try:
        yield
    finally:
        stop.close()
        for thread in threads:
            thread.join(STOP_S)
        stopping.close()


def _run(
    gateway: Gateway,
    serve: Serve,
    listener: socket.socket | None,
    stopping: socket.socket,
    log: EventLog,
) -> None:
    while listener is None:
        if select.select([stopping], [], [], RETRY_S)[0]:
            return
        with suppress(PortUnavailable):
            listener = listen(gateway.host, gateway.port)
    with listener:
        readable, _, _ = select.select([listener, stopping], [], [])
        if stopping in readable:
            return
        try:
            serve(listener, stopping, gateway.settings)
        except Exception:  # noqa: BLE001 - a gateway's failure must not stop the node
            _log_failure(gateway, log)


def _log_failure(gateway: Gateway, log: EventLog) -> None:
    log.event("gateway_failed", "error", gateway=gateway.name, trace=traceback.format_exc())
