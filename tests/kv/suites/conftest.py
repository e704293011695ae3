"""A clerk connected directly to one in-memory server, without sockets, threads or disks."""

from typing import Any

import pytest

from kvorum import Clerk
from tests.kv.conftest import LAYOUT
from tests.kv.conftest import LIMITS as BASE_LIMITS
from tests.kv.direct import DirectCluster

LIMITS = BASE_LIMITS._replace(
    key_bytes_max=16_384,
    value_bytes_max=1_048_576,
    pending_bytes_max=8_388_608,
    client_requests_max=10,
    reads_max=10,
    history_ms=600_000,
    history_bytes=268_435_456,
)


class DirectTransport(DirectCluster):
    @property
    def core(self):
        return self.core_of("main")


@pytest.fixture
def clerk():
    """A clerk for an empty store."""
    clerk: Any = Clerk("127.0.0.1:1")
    clerk._link.transport = DirectTransport(LIMITS, LAYOUT)
    return clerk
