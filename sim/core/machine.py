"""The state machine of the simulated servers: an applied index and a digest of all entries.

Two states at one index are equal only if the same entries were applied, in order, each once.
"""

from collections.abc import Sequence
from typing import NamedTuple
from zlib import crc32

from ...messages.peer import Entry

DIGEST_MAX = 2**64


class SimulatedState(NamedTuple):
    """The state after all entries up to an index."""

    last_applied: int = 0
    digest: int = 0


def digest_after(digest: int, entry: Entry) -> int:
    """The digest after one more entry; unlike hash() it is the same in every process."""
    mixed = crc32(entry.payload, entry.term * 4 + entry.kind)
    return (digest * 1_000_003 + mixed + 1) % DIGEST_MAX


def apply(state: SimulatedState, entries: Sequence[Entry]) -> SimulatedState:
    """The state with these entries applied, in order."""
    digest = state.digest
    for entry in entries:
        digest = digest_after(digest, entry)
    return SimulatedState(state.last_applied + len(entries), digest)


def as_bytes(state: SimulatedState, padding: int) -> bytes:
    """The state as a snapshot's bytes, with a checksum, padded to fill several chunks."""
    body = b"%d %d " % state + b"." * padding
    return b"%08x" % crc32(body) + body


def from_bytes(data: bytes) -> SimulatedState | None:
    """The state in a snapshot's bytes; None if the checksum is wrong."""
    checksum, body = data[:8], data[8:]
    if checksum != b"%08x" % crc32(body):
        return None
    last_applied, digest, _ = body.split(b" ", 2)
    return SimulatedState(int(last_applied), int(digest))
