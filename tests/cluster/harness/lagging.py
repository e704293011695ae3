"""Helpers that write until a lagging node needs a snapshot."""

from typing import Self

from kvorum import Clerk
from tests.cluster.harness.cluster import Cluster
from tests.cluster.harness.generic import TRAILING
from tests.support.waiting import until

INSTALLED = "snapshot installed"
"""The event that a node logs after installing a snapshot."""

WRITES = 3 * TRAILING


class Writer:
    """Appends increasing numbers to one key, so that lost or duplicated writes are detectable."""

    def __init__(self, cluster: Cluster) -> None:
        self._clerk = Clerk(cluster.endpoints(), timeout=30)
        self.value = b""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._clerk.close()

    def write(self, count: int = WRITES) -> None:
        """Append `count` numbers, each in its own log entry."""
        for _ in range(count):
            text = b"%d " % len(self.value)
            self._clerk.append("log", text)
            self.value += text


def write_until_truncated(cluster: Cluster, writer: Writer, lagging: int, last_index: int) -> None:
    """Write until the leader has truncated its log past `last_index`."""

    def is_truncated() -> bool:
        writer.write(TRAILING)
        statuses = cluster.statuses(node_id for node_id in cluster.alive() if node_id != lagging)
        leaders = [status for status in statuses.values() if status.role == "leader"]
        return any(status.truncated_index > last_index for status in leaders)

    until(is_truncated, what="the log is truncated")
