"""Checks that no node has crashed, changed term or grown much."""

from contextlib import suppress

from kvorum.actors.clerk.poller import NodeReport, poll_once
from kvorum.cluster.testing import Cluster
from tests.cluster.harness.cluster import resident_bytes

GROWTH_BYTES_MAX = 512 << 20
STATUS_TIMEOUT_S = 5.0

ROLES_MAX = 5
"""How many role changes to show from a node's log, to explain an election."""


class Witness:
    """Records the nodes' state before a stress test and compares it afterwards."""

    def __init__(self, cluster: Cluster, *, allow_elections: bool = False) -> None:
        """Record the initial state. Set `allow_elections` if a busy machine may cause elections."""
        self._allow_elections = allow_elections
        self._cluster = cluster
        self._endpoints = dict(zip(cluster.names, cluster.endpoints, strict=True))
        self._before = {name: report.status for name, report in self._poll().items()}
        self._bytes = {name: resident_bytes(status.pid) for name, status in self._before.items()}
        self._term = max(status.term for status in self._before.values())  # a follower may lag
        self.growth = 0

    def sample_memory(self) -> None:
        """Update the peak memory growth."""
        for name, status in self._before.items():
            with suppress(OSError, StopIteration):  # the node may have exited
                self.growth = max(self.growth, resident_bytes(status.pid) - self._bytes[name])

    def faults(self) -> list[str]:
        """Return the problems found since this object was created."""
        self.sample_memory()
        reports, faults = self._poll(), []
        for name, before in self._before.items():
            if name not in reports:
                faults.append(f"{name} does not respond")
            elif reports[name].status.pid != before.pid:
                faults.append(f"{name} has restarted")
            elif reports[name].status.term > self._term and not self._allow_elections:
                faults.append(f"{name} is in term {reports[name].status.term}, not {self._term}")
                log = self._cluster.log(name).splitlines()
                faults += [line for line in log if "became" in line][-ROLES_MAX:]
        if self.growth > GROWTH_BYTES_MAX:
            faults.append(f"a node has grown by {self.growth >> 20} MiB")
        return faults

    def _poll(self) -> dict[str, NodeReport]:
        return poll_once(self._endpoints, STATUS_TIMEOUT_S)
