"""Tests whether a TCP port accepts new connections, without blocking the event loop."""

import asyncio
import socket

from ..config import split_endpoint
from .addresses import family
from .resolver import resolve

LOOKUP_POLL_S = 0.02
"""How often to check whether the first lookup of a host name has finished."""


class PortProbe:
    """Opens a connection, and closes it without sending anything.

    If a host name has several addresses, the probe keeps the one that works, as a clerk does. After
    a failure, the next test uses another one.
    """

    def __init__(self) -> None:
        self._address = ""
        self._has_failed = False

    async def accepts(self, endpoint: str, timeout_s: float) -> bool:
        """Return whether a connection to `host:port` is established within the timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                await _connect(await self._resolve(endpoint))
        except OSError:  # includes the timeout
            self._has_failed = True
        else:
            self._has_failed = False
        return not self._has_failed

    async def _resolve(self, endpoint: str) -> str:
        while True:
            self._address = resolve(endpoint, self._address, has_failed=self._has_failed)
            if self._address:
                return self._address
            await asyncio.sleep(LOOKUP_POLL_S)


async def _connect(address: str) -> None:
    host, port = split_endpoint(address)
    if host == "localhost":  # `resolve` leaves this name alone, and asyncio would look it up
        host = "127.0.0.1"
    with socket.socket(family(host)) as connection:
        connection.settimeout(0)
        await asyncio.get_running_loop().sock_connect(connection, (host, int(port)))
