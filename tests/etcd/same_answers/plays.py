"""Plays: some calls to an empty store, and what it has answered."""

from os.path import commonprefix
from typing import Any

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from tests.etcd.same_answers.client import EtcdConnection, shifted, told
from tests.etcd.same_answers.requests import LEASES, Step

SHOWN = 600
"""Characters on each side of a difference: pytest needs minutes to compare long answers."""

EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")
NOTHING_LEFT = pb.DeleteRangeRequest(key=b"\0", range_end=b"\0")


def begin(connection: EtcdConnection) -> int:
    """Leave no key and no lease; the revision from which a play counts."""
    for lease in LEASES:
        connection.ask("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease))
        connection.ask("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=80))
    connection.ask("KV/Put", pb.PutRequest(key=b"a"))  # so a new store has a past to forget, too
    found = connection.ask("KV/DeleteRange", NOTHING_LEFT)
    connection.ask("KV/Compact", pb.CompactionRequest(revision=found.header.revision))
    return int(found.header.revision)


def said(connection: EtcdConnection, steps: list[Step]) -> list[Any]:
    """All answers of a play, and all keys at its end."""
    base = begin(connection)
    everything = ("KV/Range", EVERYTHING)
    return [
        f"{name} {request} -> {told(connection.ask(name, shifted(request, base)), base)}"
        for name, request in [*steps, everything]
    ]


def assert_same(kvorum: list[str], etcd: list[str]) -> None:
    """Show the first answer that differs, and what led to it."""
    for place, (ours, theirs) in enumerate(zip(kvorum, etcd, strict=True)):
        at = len(commonprefix([ours, theirs]))  # noqa: RUF071 - these are no paths
        shown = slice(max(0, at - SHOWN), at + SHOWN)
        assert ours[shown] == theirs[shown], "\n".join(line[:SHOWN] for line in etcd[: place + 1])


class WatchLoop:
    """A stream of watches, and what each of them has told."""

    def __init__(self, connection: EtcdConnection) -> None:
        self.connection = connection
        self.base = begin(connection)
        self.call = connection.begin("Watch/Watch")

    def play(self, steps: list[Any]) -> None:
        """Change keys, begin watches and end them."""
        for step in steps:
            if isinstance(step, tuple):
                name, request = step
                self.connection.ask(name, shifted(request, self.base))
            else:
                self._ask(shifted(step, self.base))

    def _ask(self, request: pb.WatchRequest) -> None:
        """A cancel of nothing has no answer: so ask for something that has one, too."""
        count = self._answered()
        self.call.send(request)
        self.call.until(
            lambda: self._answered() > count, 0.02 if request.HasField("cancel_request") else 5
        )

    def _answered(self) -> int:
        return sum(answer.created or answer.canceled for answer in self.call.messages)

    def told(self) -> dict[int, list[Any]]:
        """By watch: how it began, its events, and how it ended."""
        found: dict[int, list[Any]] = {}
        for answer in self.call.messages:
            fields = told(answer, self.base)
            assert isinstance(fields, dict)
            header = fields.pop("header")
            fields.pop("fragment", None)
            events = fields.pop("events", [])
            of_watch = found.setdefault(fields.pop("watch_id", 0), [])
            while answer.canceled and of_watch and isinstance(of_watch[-1], dict):
                of_watch.pop()  # a cancel may overtake events, also in etcd
            if fields:
                of_watch.append((header if answer.created else None, fields))
            of_watch += events
        return found
