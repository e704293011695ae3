"""Restores the leases of a backup under new IDs, so that no earlier client holds one of them."""

from collections.abc import Iterable, Sequence

from ..client import Clerk, Request, op
from ..kv.commands.backups import RestoreLease
from ..kv.commands.command import Command, Name
from ..kv.commands.transaction import PutMany
from .file import Entry

HOLD_MS = 86_400_000
"""The minimum TTL of a lease in an open cluster, so that it lasts until its keys are written."""


class RestoredLeases:
    """The leases of `entries`, numbered from `first_id` so that a resumed restore finds them."""

    def __init__(self, clerk: Clerk, entries: Iterable[Entry], first_id: int) -> None:
        self._clerk = clerk.space("")
        self._ttls_ms = {entry.lease: entry.ttl_ms for entry in entries if entry.lease}
        self._ids = {old: new for new, old in enumerate(self._ttls_ms, first_id)}

    def create(self, *, end_originals: bool) -> None:
        """Create the leases. With `end_originals`, the holders of the old IDs lose them."""
        self._send(
            RestoreLease(self._ids[old], max(ttl_ms, HOLD_MS), old if end_originals else 0)
            for old, ttl_ms in self._ttls_ms.items()
        )

    def start(self) -> None:
        """Give each lease its full TTL, and create it if it is missing."""
        self._send(RestoreLease(self._ids[old], ttl_ms) for old, ttl_ms in self._ttls_ms.items())

    def put(self, entry: Entry) -> Request[int]:
        """Build the request that writes a key with its TTL or its new lease."""
        key, value, ttl_ms, lease = entry
        if lease:
            return op.put(key, value, lease=self._ids[lease])
        return op.put(key, value, ttl=ttl_ms / 1000 or None)

    def put_commands(self, space: bytes, entries: Sequence[Entry]) -> tuple[Command, ...]:
        """Like `put` for each entry, but with one command for all keys that never expire."""
        plain = [entry for entry in entries if not entry.ttl_ms]
        commands = [op.in_space(space, self.put(each)).command for each in entries if each.ttl_ms]
        if plain:
            keys, values, _, _ = zip(*plain, strict=True)
            commands.append(PutMany(keys, values, Name(space)))
        return tuple(commands)

    def _send(self, commands: Iterable[RestoreLease]) -> None:
        self._clerk.batch(Request(command) for command in commands)
