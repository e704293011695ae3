"""Finds out which version a server runs, once it and the client fail to understand each other."""

from ... import __version__
from ...messages.client import (
    VERSION,
    Counters,
    CountersRequest,
    ErrorResponse,
    reported_protocol,
    reported_release,
)
from ...messages.client_codec import encode
from ...messages.errors import ErrorCode

VERSION_REQUEST = encode(CountersRequest(0))
"""Every version answers this. The core's requests never have the ID 0."""


def _describe(version: str, protocol: int) -> str:
    return f"Kvorum {version} (protocol {protocol})"


OWN_VERSION = _describe(__version__, VERSION)


def is_misunderstanding(reply: ErrorResponse) -> bool:
    """Return whether a server has refused the client's protocol, or could not decode a request."""
    is_undecoded = reply[:3] == (0, 0, ErrorCode.BAD_REQUEST)
    return is_undecoded or reply.code == ErrorCode.BAD_VERSION


def version_of(reply: Counters) -> str:
    """Describe a server's version, given its response to `VERSION_REQUEST`."""
    counters = dict(reply.counters)
    return _describe(reported_release(counters) or "unknown", reported_protocol(counters))


def has_own_protocol(reply: Counters) -> bool:
    """Return whether a server speaks this client's protocol, given the same response."""
    return reported_protocol(dict(reply.counters)) == VERSION
