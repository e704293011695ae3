"""Hosts and `host:port` strings, in IPv4 and IPv6."""

from ipaddress import IPv6Address, ip_address

ALL_INTERFACES = frozenset({"0.0.0.0", "::"})  # noqa: S104 - only compared
"""The addresses that a server can listen on, but that a client cannot connect to."""


def bracketed(host: str) -> str:
    """Return a host as it is written in a URL, where an IPv6 address needs brackets."""
    return f"[{host}]" if ":" in host else host


def join_endpoint(host: str, port: int | str) -> str:
    """Return `host:port`, or `[host]:port` for an IPv6 address."""
    return f"{bracketed(host)}:{port}"


def split_endpoint(endpoint: str) -> tuple[str, str]:
    """Return the host, without brackets, and the port of `host:port`. Neither is validated."""
    host, _, port = endpoint.rpartition(":")
    return host.strip("[]"), port


def normalize_host(host: str) -> str:
    """Return an IPv6 address in its shortest form without brackets, and other hosts unchanged."""
    try:
        address = IPv6Address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return host
    return str(address.ipv4_mapped or address)


def is_ip_address(host: str) -> bool:
    """Whether the host is a valid IPv4 or IPv6 address."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Whether only processes on this machine can connect to the host."""
    return ip_address(host).is_loopback if is_ip_address(host) else host == "localhost"
