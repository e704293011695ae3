"""Runs a scenario against an empty store and records the responses."""

from itertools import zip_longest
from typing import Any

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from tests.etcd.differential.client import EtcdConnection, normalize, shifted
from tests.etcd.differential.requests import LEASES, Step

CONTEXT = 600
"""Characters to show on each side of a difference. Diffing whole responses would take minutes."""

EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")
DELETE_ALL = pb.DeleteRangeRequest(key=b"\0", range_end=b"\0")


def reset(connection: EtcdConnection) -> int:
    """Delete all keys, grant the leases again, and return the scenario's base revision."""
    for lease in LEASES:
        connection.unary("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease))
        connection.unary("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=80))
    connection.unary("KV/Put", pb.PutRequest(key=b"a"))  # so that even a new store has history
    deleted = connection.unary("KV/DeleteRange", DELETE_ALL)
    connection.unary("KV/Compact", pb.CompactionRequest(revision=deleted.header.revision))
    return int(deleted.header.revision)


def transcript(connection: EtcdConnection, steps: list[Step]) -> list[Any]:
    """Return the response to each step, followed by all keys at the end."""
    base = reset(connection)
    everything = ("KV/Range", EVERYTHING)
    return [
        f"{name} {request} -> {normalize(connection.unary(name, shifted(request, base)), base)}"
        for name, request in [*steps, everything]
    ]


def assert_same(kvorum: list[str], etcd: list[str]) -> None:
    """Fail if any responses differ, and show those."""
    differences = []
    for ours, theirs in zip(kvorum, etcd, strict=True):
        if ours != theirs:
            pairs = enumerate(zip_longest(ours, theirs))
            offset = next(position for position, (left, right) in pairs if left != right)
            window = slice(max(0, offset - CONTEXT), offset + CONTEXT)
            differences.append(f"Kvorum: {ours[window]}\netcd:   {theirs[window]}")
    assert not differences, "\n\n".join(differences)


class WatchRecorder:
    """A watch stream and its responses."""

    def __init__(self, connection: EtcdConnection) -> None:
        self.connection = connection
        self.base = reset(connection)
        self.call = connection.begin("Watch/Watch")

    def play(self, steps: list[Any]) -> None:
        """Run a mix of writes and watch requests."""
        for step in steps:
            if isinstance(step, tuple):
                name, request = step
                self.connection.unary(name, shifted(request, self.base))
            else:
                self._send(shifted(step, self.base))

    def _send(self, request: pb.WatchRequest) -> None:
        """Send a request and wait for its acknowledgement. Cancelling an unknown watch has none."""
        count = self._acknowledgements()
        self.call.send(request)
        self.call.until(
            lambda: self._acknowledgements() > count,
            0.02 if request.HasField("cancel_request") else 5,
        )

    def _acknowledgements(self) -> int:
        return sum(response.created or response.canceled for response in self.call.messages)

    def histories(self) -> dict[int, list[Any]]:
        """Return each watch's creation, events and cancellation, by watch ID."""
        by_watch: dict[int, list[Any]] = {}
        for response in self.call.messages:
            fields = normalize(response, self.base)
            assert isinstance(fields, dict)
            header = fields.pop("header")
            fields.pop("fragment", None)
            events = fields.pop("events", [])
            history = by_watch.setdefault(fields.pop("watch_id", 0), [])
            while response.canceled and history and isinstance(history[-1], dict):
                history.pop()  # a cancel may overtake events, also in etcd
            if fields:
                history.append((header if response.created else None, fields))
            history += events
        return by_watch
