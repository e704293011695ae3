"""Explains why a client's request failed, from the state of its connections."""

from collections.abc import Mapping
from typing import Any, NamedTuple, Protocol

from ...config import NO_ADDRESS
from ...kv.clerk.admin import NodeRequest
from ...kv.clerk.core import ClerkCore
from ...kv.clerk.explain import cross_shard_advice, ranges_of, show_crossing
from ...kv.clerk.op import Request
from ...kv.clerk.op.values import to_seconds
from ...kv.clerk.outcomes import NEVER, Failed, Unknown
from ...messages.errors import ErrorCode
from ...net.curve import Encryption
from ...platforms.clocks import monotonic
from .versions import OWN_VERSION

RECENT_S = 2.0
"""Error messages call a server reachable if it sent a message within this many seconds."""

SHORT_TIMEOUT_S = 0.01
"""If a request's timeout is shorter than this, its error blames the timeout, not the cluster."""

_LISTS_ADDRESSES = {
    ErrorCode.UNAUTHENTICATED,
    ErrorCode.INVALID_CREDENTIALS,
    ErrorCode.INVALID_KEY,
}
NO_DIRECTORY = "it has no address, and its directory is gone or belongs to another user"
_OUTDATED_KEY = (
    ", which did not accept the local cluster.key: after a recovery or a key rotation, select the"
    " data directory that has the new one"
)
_HIDDEN_LEADER = (
    "; the leader, {}, is not reachable from here: if it is running, list every node's endpoint"
)

_STATES = {
    ErrorCode.CONNECTION_REFUSED: "connection refused",
    ErrorCode.UNKNOWN_HOST: "unknown host",
    ErrorCode.UNREACHABLE: "not connected",
}

_MOST_SPECIFIC_FIRST = [
    ErrorCode.UNAVAILABLE,
    ErrorCode.BAD_VERSION,
    ErrorCode.NOT_RESPONDING,
    ErrorCode.ENCRYPTED,
    ErrorCode.NOT_ENCRYPTED,
    ErrorCode.HUNG_UP,
    ErrorCode.CONNECTION_REFUSED,
    ErrorCode.UNKNOWN_HOST,
    ErrorCode.UNREACHABLE,
]


class ConnectionState(Protocol):
    """What a diagnosis reads from a `Connection`."""

    is_up: bool
    received_at: float

    def incompatibility(self) -> str: ...


class Diagnosis(NamedTuple):
    """Finds the details for an error message. It changes nothing, and sends nothing.

    Attributes:
        core: The client's core.
        encryption: The client's keys and Unix sockets.
        connections: The client's connections, by endpoint.
        faults: Why connecting has failed, for the endpoints at which a probe has found out.
    """

    core: ClerkCore
    encryption: Encryption
    connections: Mapping[str, ConnectionState]
    faults: Mapping[str, ErrorCode]

    def explain(
        self, outcome: Failed | Unknown, request: Request[Any] | NodeRequest[Any]
    ) -> tuple[Failed | Unknown, str]:
        """Return the outcome with its most specific error code, and the details or ""."""
        is_direct = isinstance(request, NodeRequest)
        details = ""
        timeout = NEVER if request.timeout is None else to_seconds(request.timeout, "timeout")
        if outcome.code is ErrorCode.UNAVAILABLE and timeout < SHORT_TIMEOUT_S:
            outcome = outcome._replace(code=ErrorCode.TIMEOUT_TOO_SHORT)
            details = f"it was {timeout:g} s"
        elif outcome.code is ErrorCode.UNAVAILABLE:
            code, details = self._explain_timeout(self._used(request), needs_leader=not is_direct)
            outcome = outcome._replace(code=code)
            if outcome.region:
                details += f", for region {outcome.region} (see `kvorum region list`)"
            if self._is_leader_unreachable(request):
                details += _HIDDEN_LEADER.format(self.core.addresses.leader)
        elif outcome.code in (ErrorCode.BAD_VERSION, ErrorCode.UNSUPPORTED):
            details = "; ".join(filter(None, map(self._incompatibility, self._used(request)))) or (
                f"this is {OWN_VERSION}, and `kvorum doctor` shows the nodes' versions"
            )
        elif isinstance(request, NodeRequest):
            details = f"tried {request.endpoint}"
        elif outcome.code is ErrorCode.CROSS_SHARD:
            crossing = show_crossing(ranges_of(request.command), self.core.shards.sharding_of)
            details = f"{crossing}; {cross_shard_advice(request.command)}"
        elif outcome.code in _LISTS_ADDRESSES:
            details = f"tried {', '.join(self._tried())}"
            if outcome.code is ErrorCode.UNAUTHENTICATED and self.core.is_operator:
                details += _OUTDATED_KEY
        return outcome, details

    def _incompatibility(self, endpoint: str) -> str:
        connection = self.connections.get(endpoint)
        return connection.incompatibility() if connection else ""

    def _is_leader_unreachable(self, request: Request[Any] | NodeRequest[Any]) -> bool:
        addresses = self.core.addresses
        if isinstance(request, NodeRequest) and request.endpoint != addresses.leader:
            return False
        endpoint = addresses.translate(addresses.leader)
        connection = self.connections.get(endpoint)
        if connection is None:  # a client that needs no leader has not tried it
            return bool(endpoint) and self._lacks_key(endpoint)
        return not connection.is_up or addresses.is_rejected(endpoint)

    def _used(self, request: Request[Any] | NodeRequest[Any]) -> list[str]:
        if isinstance(request, NodeRequest):
            return [self.core.addresses.translate(request.endpoint)]
        return self._tried()

    def _tried(self) -> list[str]:
        endpoints = dict.fromkeys(map(self.core.addresses.translate, self.core.endpoints))
        tried = [each for each in endpoints if each in self.connections or self._lacks_key(each)]
        return tried or list(endpoints)

    def _lacks_key(self, endpoint: str) -> bool:
        return not self.encryption.trusted and self.encryption.covers(endpoint)

    def _explain_timeout(
        self, endpoints: list[str], *, needs_leader: bool
    ) -> tuple[ErrorCode, str]:
        """Explain why a request to these servers timed out.

        Returns the most specific error code, and text such as "tried host:7101 (connected but
        silent)".
        """
        now = monotonic()
        codes, states = [], []
        for endpoint in endpoints:
            connection = self.connections.get(endpoint)
            local = self.encryption.socket_of(endpoint)
            if self._lacks_key(endpoint):
                code = ErrorCode.UNREACHABLE
                state = "skipped: it requires public_key"
            elif not (connection and connection.is_up) and (local or endpoint == NO_ADDRESS):
                code = ErrorCode.UNREACHABLE
                state = "not running" if local else NO_DIRECTORY
            elif not (connection and connection.is_up):
                code = self.faults.get(endpoint, ErrorCode.UNREACHABLE)
                state = _STATES.get(code, "handshake failed")
            elif self.core.addresses.is_rejected(endpoint):
                code = ErrorCode.UNREACHABLE
                state = "skipped: it may belong to another cluster"
            elif incompatibility := connection.incompatibility():
                code = ErrorCode.BAD_VERSION
                state = incompatibility.removeprefix(f"{endpoint} ")
            elif needs_leader and endpoint in self.core.lineage.outdated:
                code = ErrorCode.UNAVAILABLE
                state = "skipped: it runs on an outdated copy"
            elif needs_leader and now - connection.received_at < RECENT_S:
                code = ErrorCode.UNAVAILABLE
                state = "reachable"
            else:
                code = ErrorCode.NOT_RESPONDING
                state = "connected but silent"
            codes.append(code)
            states.append(f"{local or endpoint} ({state})")
        return min(codes, key=_MOST_SPECIFIC_FIRST.index), f"tried {', '.join(states)}"
