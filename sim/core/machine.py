"""The simulated state machine: an applied index and a digest of the applied entries.

Two states are equal only if they applied the same entries in the same order, each exactly once.
"""

from collections.abc import Sequence
from typing import NamedTuple
from zlib import crc32

from ...messages.peer import Entry

DIGEST_MAX = 2**64


class SimulatedState(NamedTuple):
    """The state after applying all entries up to `last_applied`."""

    last_applied: int = 0
    digest: int = 0


def digest_after(digest: int, entry: Entry) -> int:
    """Fold an entry into a digest. Unlike `hash()`, the result is stable across processes."""
    mixed = crc32(entry.payload, entry.term * 4 + entry.kind)
    return (digest * 1_000_003 + mixed + 1) % DIGEST_MAX


def apply(state: SimulatedState, entries: Sequence[Entry]) -> SimulatedState:
    """Return the state after applying these entries."""
    digest = state.digest
    for entry in entries:
        digest = digest_after(digest, entry)
    return SimulatedState(state.last_applied + len(entries), digest)


def as_bytes(state: SimulatedState, padding: int) -> bytes:
    """Serialize a state as a checksummed snapshot, padded so that it spans several chunks."""
    body = b"%d %d " % state + b"." * padding
    return b"%08x" % crc32(body) + body


def from_bytes(data: bytes) -> SimulatedState | None:
    """Deserialize a snapshot, or return None if its checksum is wrong."""
    checksum, body = data[:8], data[8:]
    if checksum != b"%08x" % crc32(body):
        return None
    last_applied, digest, _ = body.split(b" ", 2)
    return SimulatedState(int(last_applied), int(digest))
