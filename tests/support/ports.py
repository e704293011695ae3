"""Ports for tests that start clusters through the command line."""

from kvorum.cluster.testing import reserve_ports
from tests import RESERVATIONS


def reserve_base_port(count: int = 5) -> int:
    """Reserve the ports of `count` nodes and return their base port."""
    return reserve_ports(count, RESERVATIONS)
