"""Looks up and binds IPv4 and IPv6 addresses. These functions block while a name is resolved."""

import encodings.idna  # noqa: F401 - otherwise a clerk's first lookup would import it
import errno
import socket
from contextlib import ExitStack

DISCARD_PORT = 9


def look_up(host: str) -> tuple[str, ...]:
    """Return a host's addresses in the order in which to try them, or raise `OSError`.

    Those with a route come first, and then IPv4 before IPv6. A server binds the first address of
    its name, so the order must not depend on each machine's preferences.
    """
    records = socket.getaddrinfo(host, None, socket.AF_UNSPEC, socket.SOCK_STREAM)
    addresses = dict.fromkeys(str(address[0]) for *_, address in records)
    return tuple(sorted(addresses, key=lambda address: (not _has_route(address), ":" in address)))


def bind(host: str, port: int) -> socket.socket:
    """Return a TCP socket that is bound to a host's first local address, or raise `OSError`.

    "::" stands for all IPv6 and IPv4 addresses, also on a machine without IPv6.
    """
    *preferred, last = ("::", "0.0.0.0") if host == "::" else look_up(host)  # noqa: S104
    for address in preferred:
        try:
            return _bind(address, port)
        except OSError as error:
            if error.errno not in {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT}:
                raise
    return _bind(last, port)


def is_local(host: str) -> bool:
    """Whether the host is an address of this machine."""
    return is_free(0, host)


def bound_address(host: str) -> str:
    """Return the numeric address at which a server for `host` listens, or "" if it is not local."""
    try:
        with bind(host, 0) as server:
            return str(server.getsockname()[0])
    except OSError, UnicodeError:
        return ""


def is_free(port: int, host: str = "127.0.0.1") -> bool:
    """Whether a server could listen on this TCP port."""
    try:
        bind(host, port).close()
    except OSError, UnicodeError:
        return False
    return True


def is_in_use(port: int, host: str) -> bool:
    """Whether another server has this TCP port. It is False if binding fails for other reasons."""
    try:
        bind(host, port).close()
    except (OSError, UnicodeError) as error:
        return isinstance(error, OSError) and error.errno == errno.EADDRINUSE
    return False


def _bind(address: str, port: int) -> socket.socket:
    with ExitStack() as on_error:
        # asyncio sets TCP_NODELAY only if `proto` is set. Without it, a response took 40 ms.
        server = on_error.enter_context(socket.socket(family(address), proto=socket.IPPROTO_TCP))
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if address == "::":
            server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        server.bind((address, port))
        on_error.pop_all()
    return server


def _has_route(address: str) -> bool:
    try:
        with socket.socket(family(address), socket.SOCK_DGRAM) as probe:
            probe.connect((address, DISCARD_PORT))  # sends nothing
    except OSError:
        return False
    return True


def family(address: str) -> socket.AddressFamily:
    """Return the socket family of a numeric address."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET
