"""The rule for copying a saved key into a live store, by an import or a selective restore.

A key that had a lease is skipped, because it would be a lock or a worker that nobody ends. So is a
key whose TTL has run out since it was saved. Any other TTL keeps its original end.
"""

import math
from enum import Enum
from typing import NamedTuple


class Skip(Enum):
    """Why a saved key is not copied."""

    LEASED = "leased"
    EXPIRED = "expired"


class Lifetime(NamedTuple):
    """How a saved key was going to end."""

    had_lease: bool
    ttl_s: float | None  # what was left when it was saved
    expires_at: float = math.inf  # in Unix seconds; a hand-written import may give only the TTL

    def remaining(self, now: float) -> float | Skip | None:
        """Return the TTL of a copy that is made now, None for no TTL, or why to make no copy."""
        if self.had_lease:
            return Skip.LEASED
        if self.ttl_s is None:
            return None
        seconds = min(self.expires_at - now, self.ttl_s)  # this machine's clock may be behind
        return seconds if seconds >= 0.001 else Skip.EXPIRED
