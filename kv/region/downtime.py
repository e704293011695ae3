"""Lets the time for which an embedded node was stopped count for leases and TTLs (decision 0005).

A term normally starts with a no-op, which gives every lease its full TTL. If no client can have
been waiting to renew one, it starts with an entry that advances the replicated clock instead.
"""

from collections.abc import Sequence

from ...messages.codec import INTEGER_MAX
from ...messages.payload import Payload, decode_payload, encode_payload
from ...messages.peer import COMMAND, Entry
from ..state.machine import INITIAL_FEATURE_LEVEL


def downtime_command(log: Sequence[Entry], wall_ms: int) -> bytes:
    """Return a payload that adds the wall-clock time since the log's last command.

    The payload records `wall_ms` itself, so no time is counted twice, wherever the node crashes.
    """
    last = next((entry for entry in reversed(log) if entry.kind == COMMAND), None)
    last_wall_ms = decode_payload(last.payload, INTEGER_MAX).wall_ms if last else 0
    elapsed_ms = max(0, wall_ms - last_wall_ms) if last_wall_ms else 0
    payload = Payload(INITIAL_FEATURE_LEVEL, elapsed_ms, compact=0, requests=(), wall_ms=wall_ms)
    return encode_payload(payload)
