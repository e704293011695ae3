"""Checks that no node has ended, been elected, or grown much."""

from contextlib import suppress
from pathlib import Path

from kvorum.client.status import NodeReport, poll_once
from kvorum.cluster.testing import Cluster

GROWTH_BYTES_MAX = 512 << 20
ANSWER_S = 5.0

ROLES_MAX = 5
"""Changes of a node's role that are shown: they say why it was elected."""


class Witness:
    """What is known of the nodes before, and must hold afterwards."""

    def __init__(self, cluster: Cluster, *, may_elect: bool = False) -> None:
        """`may_elect` allows elections: a busy machine may stall a node beyond its timeout."""
        self._may_elect = may_elect
        self._cluster = cluster
        self._endpoints = dict(zip(cluster.names, cluster.endpoints, strict=True))
        self._before = {name: answer.status for name, answer in self._ask().items()}
        self._bytes = {name: _memory(status.pid) for name, status in self._before.items()}
        self._term = max(status.term for status in self._before.values())  # a follower may lag
        self.growth = 0

    def look(self) -> None:
        """Note how much memory the nodes have now."""
        for name, status in self._before.items():
            with suppress(OSError, StopIteration):  # it may have ended
                self.growth = max(self.growth, _memory(status.pid) - self._bytes[name])

    def faults(self) -> list[str]:
        """What has happened to the nodes."""
        self.look()
        found, faults = self._ask(), []
        for name, before in self._before.items():
            if name not in found:
                faults.append(f"{name} does not answer")
            elif found[name].status.pid != before.pid:
                faults.append(f"{name} has ended")
            elif found[name].status.term > self._term and not self._may_elect:
                faults.append(f"{name} is in term {found[name].status.term}, not {self._term}")
                log = self._cluster.log(name).splitlines()
                faults += [line for line in log if "became" in line][-ROLES_MAX:]
        if self.growth > GROWTH_BYTES_MAX:
            faults.append(f"a node has grown by {self.growth >> 20} MiB")
        return faults

    def _ask(self) -> dict[str, NodeReport]:
        return poll_once(self._endpoints, ANSWER_S)


def _memory(pid: int) -> int:
    """What a process has for itself, without mapped files."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("RssAnon"))
