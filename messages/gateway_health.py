"""The health of a node's etcd gateway, which the node reports with its counters."""

from enum import IntEnum
from typing import NamedTuple

from .client import CounterList

EXPIRY_WARNING_S = 14 * 86_400
"""How long before a certificate expires the operator is warned."""


class GatewayState(IntEnum):
    """Whether a gateway serves, or why it does not. The values are part of the wire format."""

    SERVING = 0
    STARTING = 1  # for the first time; a restart keeps the state that caused it
    EXITED = 2
    HUNG = 3
    PORT_UNAVAILABLE = 4
    BAD_SETTINGS = 5
    CERTIFICATE_INVALID = 6  # expired, or not valid yet


class GatewayHealth(NamedTuple):
    """The state of a gateway and of its TLS certificate."""

    state: GatewayState
    reason: str = ""  # for the node's log
    certificate_expiry_s: int = 0  # a Unix time; 0 if there is no certificate
    is_certificate_stale: bool = False  # its files have changed, but cannot be used

    def counters(self) -> CounterList:
        counters = [
            ("etcd_gateway_up", int(self.state is GatewayState.SERVING)),
            ("etcd_gateway_state", int(self.state)),
        ]
        if self.certificate_expiry_s:
            counters.append(("etcd_certificate_expiry_s", self.certificate_expiry_s))
            counters.append(("etcd_certificate_stale", int(self.is_certificate_stale)))
        return tuple(counters)
