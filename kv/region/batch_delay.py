"""How long a batch waits for the clients that were just answered: most of them ask again at once.

Without this, clients that ask without a pause fall into two halves: one half is answered while the
other half's batch is on its way, so each waits for two batches, and there are twice as many.
Two clients get half as many puts a second again with it, and 16 a quarter more. A client that asks
now and then is never waited for.
"""

from collections.abc import Collection

MISSING_SHARE_MAX = 1 / 20
"""A batch that lacks no more of the clients than this leaves at once."""

FEW_MISSING_SHARE = 1 / 8
"""And one that lacks no more than this leaves as soon as a millisecond passes without a request."""

CLIENTS_PER_MS = 16
"""Many clients on one machine take longer to hear and to ask: a millisecond more for so many."""

DELAY_MS_MAX = 10
"""In all, however steadily requests come."""

LARGE_BATCH_BYTES = 65_536
"""A batch of this size leaves at once: the work that an entry shares is little beside the rest."""

SLOW_CLIENTS_MAX = 4_096
"""Clients remembered as slow; at the bound all are forgotten, and waited for again."""

SKIPPED_MAX = 64
"""A slow client is waited for again after at most so many batches."""


class SkipBackoff:
    """Skips what was in vain: once, then two times, then four, up to SKIPPED_MAX."""

    def __init__(self) -> None:
        self._skip = 0
        self._skip_next = 1

    def is_tried(self) -> bool:
        """Whether to try it this time; ask once for each time."""
        if self._skip:
            self._skip -= 1
            return False
        return True

    def on_vain(self) -> None:
        """It was tried, and in vain."""
        self._skip, self._skip_next = self._skip_next, min(2 * self._skip_next, SKIPPED_MAX)


class BatchDelay:
    """Decides when the next batch may leave; time in ms is handed in and never goes back.

    It waits for clients that were in the batch just answered and in one of the two before.
    """

    def __init__(self) -> None:
        self._recent: tuple[set[bytes], set[bytes]] = (set(), set())  # clients of two batches
        self._slow: dict[bytes, SkipBackoff] = {}
        self._missing: set[bytes] = set()
        self._expected = 0  # clients, missing or not
        self._is_due = False
        self._has_heard = False
        self._began_ms = self._heard_ms = 0

    def begin(self, answered: set[bytes], gathered: Collection[bytes], now_ms: int) -> None:
        """These clients were just answered, and those have requests in the next batch already."""
        last, before = self._recent
        self._recent = answered, last
        self._is_due = False
        if len(answered) + len(gathered) == 1:
            return  # a lone client waits for nobody
        found = answered.intersection(last | before).difference(gathered)
        self._missing = {client for client in found if self._is_quick(client)}
        self._expected = len(self._missing) + len(gathered)
        self._is_due = bool(self._missing) and self._expected > 1
        self._has_heard = False
        self._began_ms = self._heard_ms = now_ms

    def on_request(self, client: bytes) -> None:
        """That client asks for something."""
        if client in self._missing:
            self._missing.remove(client)
            self._slow.pop(client, None)
            self._has_heard = True

    def is_due(self, size: int, now_ms: int) -> bool:
        """Whether a batch of that size has to wait; ask again each millisecond until it has not."""
        if not self._is_due:
            return False
        missing, silent_ms = len(self._missing), now_ms - self._heard_ms
        silence_ms_max = self._expected // CLIENTS_PER_MS
        if self._has_heard and silent_ms <= silence_ms_max + 1:  # else it came after a pause
            self._heard_ms, silent_ms = now_ms, 0
        self._has_heard = False
        if missing <= FEW_MISSING_SHARE * self._expected:
            silence_ms_max = 0
        if missing <= MISSING_SHARE_MAX * self._expected or size >= LARGE_BATCH_BYTES:
            self._is_due = False
        elif silent_ms > silence_ms_max or now_ms - self._began_ms >= DELAY_MS_MAX:
            self._is_due = False
            self._remember_slow()
        if not self._is_due:
            self._missing = set()
        return self._is_due

    def _is_quick(self, client: bytes) -> bool:
        return client not in self._slow or self._slow[client].is_tried()

    def _remember_slow(self) -> None:
        """The clients that are still missing kept this batch waiting in vain."""
        if len(self._slow) + len(self._missing) > SLOW_CLIENTS_MAX:
            self._slow.clear()
        for client in self._missing:
            self._slow.setdefault(client, SkipBackoff()).on_vain()
