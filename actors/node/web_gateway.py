"""Runs the web gateway on a background thread in a node's process.

It is imported when the node starts, because the package may be upgraded while the node runs.
It starts serving when its first client connects. Its failure never stops the node.
"""

import select
import socket
import threading
import traceback
from collections.abc import Callable
from contextlib import ExitStack, suppress
from importlib import import_module
from typing import Any

from ...host.logging import EventLog
from ...net.sockets import PortUnavailable, listen

RETRY_S = 1.0
"""The delay before binding a port again if it is in use, for example by an exiting process."""

STOP_S = 1.0
"""How long a node waits for a gateway to stop. After that, the thread ends with the process."""

Serve = Callable[[socket.socket, socket.socket, Any], None]


def start_web_gateway(
    stack: ExitStack, module: str, address: tuple[str, int], settings: object, log: EventLog
) -> None:
    """Run the gateway until `stack` is closed.

    `module` must have a function `serve(listener, stopping, settings)`, which runs until the socket
    `stopping` becomes readable.
    """
    try:
        serve: Serve = import_module(module).serve
    except Exception:  # noqa: BLE001 - a gateway's failure must not stop the node
        _log_failure(log)
        return
    listener = None
    try:
        listener = listen(*address)
    except PortUnavailable as error:
        log.event("gateway_unavailable", "warning", gateway="web", reason=error)
    stopping, stop = socket.socketpair()
    arguments = (serve, settings, address, listener, stopping, log)
    thread = threading.Thread(target=_run, args=arguments, daemon=True)
    thread.start()
    stack.callback(stopping.close)
    stack.callback(thread.join, STOP_S)
    stack.callback(stop.close)


def _run(
    serve: Serve,
    settings: object,
    address: tuple[str, int],
    listener: socket.socket | None,
    stopping: socket.socket,
    log: EventLog,
) -> None:
    while listener is None:
        if select.select([stopping], [], [], RETRY_S)[0]:
            return
        with suppress(PortUnavailable):
            listener = listen(*address)
    with listener:
        readable, _, _ = select.select([listener, stopping], [], [])
        if stopping in readable:
            return
        try:
            serve(listener, stopping, settings)
        except Exception:  # noqa: BLE001 - a gateway's failure must not stop the node
            _log_failure(log)


def _log_failure(log: EventLog) -> None:
    log.event("gateway_failed", "error", gateway="web", trace=traceback.format_exc())
