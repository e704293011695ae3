"""Generates the IDs of queued jobs."""

import secrets
import time

RANDOM_BYTES = 8


def new_job_id() -> str:
    """Return a unique ID that starts with the current time, in hexadecimal milliseconds.

    A queue has a key for each ID. Jobs that are added together get neighboring keys, so a node
    writes one page for many of them. Uniqueness comes from the random part, so it does not depend
    on synchronized clocks, or on a counter that a restore could set back.
    """
    now_ms = time.time_ns() // 1_000_000
    return f"{now_ms:012x}{secrets.token_hex(RANDOM_BYTES)}"
