"""Runs gateways beside a node, in its process.

Each has a thread, and most wait for their first visitor: until then they have loaded nothing and
cost nothing. Whatever happens in a gateway, the node goes on.
"""

import select
import socket
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Any, NamedTuple

from ..net.sockets import PortUnavailable, listen
from .logging import EventLog

RETRY_S = 1.0
"""The delay before a busy port is tried again: an earlier gateway may be about to release it."""

STOP_S = 1.0
"""How long to wait for a gateway to stop; its thread ends with the process in any case."""


class Gateway(NamedTuple):
    """A port, and what serves it: the function `serve(listener, stopping, settings)` of a module.

    The function returns when `stopping` becomes readable.
    """

    name: str
    host: str
    port: int
    module: str
    settings: Any
    waits: bool = True  # for its first visitor


@contextmanager
def beside(gateways: Iterable[Gateway], log: EventLog) -> Iterator[None]:
    """Serve these gateways while the block runs."""
    stopping, stop = socket.socketpair()
    threads = []
    for gateway in gateways:
        listener = None
        try:
            listener = listen(gateway.host, gateway.port)
        except PortUnavailable as refused:
            log.event("gateway_refused", "warning", gateway=gateway.name, reason=refused)
        arguments = (gateway, listener, stopping, log)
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
    gateway: Gateway, listener: socket.socket | None, stopping: socket.socket, log: EventLog
) -> None:
    while listener is None:
        if select.select([stopping], [], [], RETRY_S)[0]:
            return
        with suppress(PortUnavailable):
            listener = listen(gateway.host, gateway.port)
    with listener:
        if gateway.waits and stopping in select.select([listener, stopping], [], [])[0]:
            return
        try:
            serve: Callable[[socket.socket, socket.socket, Any], None]
            serve = import_module(gateway.module).serve
            serve(listener, stopping, gateway.settings)
        except Exception:  # noqa: BLE001 - no fault of a gateway may end the node
            trace = traceback.format_exc()
            log.event("gateway_failed", "error", gateway=gateway.name, trace=trace)
