"""Resolves host names in the background, so that sockets connect only to numeric addresses.

libzmq would resolve a name on its I/O thread, where a slow lookup stalls every other connection. It
would also stay connected to an address that has been reassigned to another node.

A lookup says only where to look for a node. After a node has moved, DNS caches disagree for a
while, and their answers alternate between its old and its new address. A connection therefore keeps
its address for as long as the right node answers there.
"""

import math
import os
import threading
from contextlib import suppress

from ..config import ALL_INTERFACES, Config, NodeAddress, join_endpoint, split_endpoint
from ..platforms.clocks import monotonic
from .addresses import is_local, look_up

REFRESH_S = 1.0
"""How long the result of a lookup is cached before its next use refreshes it."""

FIRST_LOOKUP_S = 0.02
"""How long the first use of a name waits for the lookup, to avoid a retry if DNS is fast."""


class _Name:
    """A host name's latest known addresses. They are kept if a later lookup fails."""

    def __init__(self, host: str) -> None:
        self.addresses: tuple[str, ...] = ()
        self.is_unknown = False
        self._host = host
        self._due_at = 0.0
        self._failed: list[str] = []  # the most recent failure is last

    def choose(self, current: str, *, has_failed: bool) -> str:
        """Return the resolved address to connect to, or "" if there is none.

        Keep `current` if the host name still resolves to it and it has not failed. Otherwise prefer
        an address that has never failed, and then the one that failed longest ago.
        """
        addresses = self.addresses
        if current in addresses and not has_failed:
            return current
        failed = [address for address in self._failed if address in addresses]
        if current in addresses:
            failed = [*(address for address in failed if address != current), current]
        self._failed = failed
        return next(iter([address for address in addresses if address not in failed] or failed), "")

    def refresh(self) -> None:
        if monotonic() < self._due_at:
            return
        is_first, self._due_at = not self._due_at, math.inf
        thread = threading.Thread(target=self._look_up, name="kvorum-resolver", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # out of threads, or the interpreter is exiting
            self._due_at = monotonic() + REFRESH_S
        else:
            thread.join(FIRST_LOOKUP_S if is_first else 0)

    def _look_up(self) -> None:
        with suppress(OSError, UnicodeError):
            self.addresses = look_up(self._host)
        self.is_unknown = not self.addresses
        self._due_at = monotonic() + REFRESH_S


_names: dict[str, _Name] = {}
_local_endpoints: dict[str, str] = {}

os.register_at_fork(after_in_child=_names.clear)  # the child has no threads to finish the lookups


def resolve(
    endpoint: str, current: str = "", *, has_failed: bool = False, is_answering: bool = False
) -> str:
    """Return the numeric `address:port` of an endpoint, or "" if it is not known yet.

    Call this periodically to follow changes. If the name has several addresses, they are tried in
    turn until one works.

    Args:
        endpoint: The `host:port` to resolve.
        current: The result of the previous call.
        has_failed: The caller could not connect to `current`.
        is_answering: The right node answers at `current`, so keep it whatever the lookups say.
    """
    endpoint = _local_endpoints.get(endpoint, endpoint)
    host, port = split_endpoint(endpoint)
    if host == "localhost" or ":" in host or host.replace(".", "").isdigit():
        return endpoint
    name = _names.get(host) or _names.setdefault(host, _Name(host))
    name.refresh()
    if current and is_answering:
        return current
    address = name.choose(split_endpoint(current)[0], has_failed=has_failed)
    return address and join_endpoint(address, port)


def is_omitted(endpoint: str, address: str) -> bool:
    """Return whether the latest lookup of the endpoint lacks `address`, a result of `resolve`."""
    return resolve(endpoint, address) != address


def is_unknown(endpoint: str) -> bool:
    """Return whether the endpoint's host has been looked up, but never successfully."""
    name = _names.get(split_endpoint(endpoint)[0])
    return name is not None and name.is_unknown


def connect_locally(config: Config, node: NodeAddress) -> None:
    """Make this process connect to the local `node` at the address that the node listens on.

    The node's advertised address may depend on DNS or hairpin NAT, and health probes on the same
    machine must work without those.
    """
    host, port = config.listen_address(node, "client")
    if host in ALL_INTERFACES:  # "::" includes IPv4
        host = "127.0.0.1" if is_local("127.0.0.1") else "::1"
    if host:
        _local_endpoints[node.client] = join_endpoint(host, port)
