"""Decides how long a batch of writes waits for more clients to join it."""

from collections.abc import Collection

MISSING_SHARE_MAX = 1 / 20
"""A batch stops waiting for more writes once at most this fraction of its clients is missing.

A client is missing if it is expected to write again but has not done so (see `BatchDelay`).
"""

FEW_MISSING_SHARE = 1 / 8
"""The threshold below which a delayed batch waits only 1 ms for the next write.

The short wait applies once at most this fraction of the expected clients has yet to write.
"""

CLIENTS_PER_MS = 16
"""Determines how long a delayed batch waits for the next write to arrive.

The wait in milliseconds is the number of expected clients divided by CLIENTS_PER_MS, or the
previous batch's commit latency if that is longer.
"""

DELAY_MS = 10
"""The longest that a batch waits for more writes, unless commits are slow.

The limit is the larger of DELAY_MS and twice the previous batch's commit latency. A write that
misses the batch waits for a whole commit, so slow commits justify a longer delay.
"""

COMMIT_MS_MAX = 20
"""The cap on the commit latency that is used to compute how long a batch waits for more writes."""

LARGE_BATCH_BYTES = 65_536
"""A batch of this size is never delayed, because its per-entry overhead is already negligible."""

SLOW_CLIENTS_MAX = 4_096
"""The size limit for the table of slow clients, which batches do not wait for.

The table is cleared when it would exceed this size.
"""

SKIPPED_MAX = 64
"""After a client misses a batch, at most this many following batches skip waiting for it."""


class BatchDelay:
    """Delays a batch of writes briefly, so that more clients can join the batch.

    Many clients send their next write as soon as they get a response. Without the delay, such a
    write just misses the next batch and has to wait for the one after it. The delay gives 50% more
    puts per second with two clients, and 25% more with 16 (decision 0017).
    """

    def __init__(self) -> None:
        self._recent: tuple[set[bytes], set[bytes]] = (set(), set())  # clients of the last batches
        self._slow: dict[bytes, SkipBackoff] = {}
        self._missing: set[bytes] = set()
        self._expected = 0
        self._is_waiting = False
        self._has_new_request = False
        self._deadline_ms = self._last_request_ms = self._silence_ms_max = 0

    def start(
        self, answered: set[bytes], queued: Collection[bytes], now_ms: int, commit_ms: int
    ) -> None:
        """Start delaying the next batch of writes, so that clients have time to join it.

        The batch waits for the clients in `answered`, which just got a response, except those in
        `queued`, which have already sent another write. `commit_ms` is how long the previous batch
        took to commit, and bounds the delay.
        """
        previous, before_previous = self._recent
        self._recent = answered, previous
        self._is_waiting = False
        if len(answered) + len(queued) == 1:
            return
        # Wait only for frequent writers: those that were also in one of the two batches before.
        regulars = answered.intersection(previous | before_previous).difference(queued)
        self._missing = {
            client
            for client in regulars
            if client not in self._slow or self._slow[client].should_try()
        }
        self._expected = len(self._missing) + len(queued)
        self._is_waiting = bool(self._missing) and self._expected > 1
        self._has_new_request = False
        self._last_request_ms, self._deadline_ms = now_ms, now_ms + max(DELAY_MS, 2 * commit_ms)
        self._silence_ms_max = max(self._expected // CLIENTS_PER_MS, commit_ms)

    def on_request(self, client: bytes) -> None:
        """Record that a write from `client` has arrived.

        The next batch of writes is delayed for clients that are expected to write again. This
        client no longer holds it up.
        """
        if client in self._missing:
            self._missing.remove(client)
            self._slow.pop(client, None)
            self._has_new_request = True

    def should_wait(self, size: int, now_ms: int) -> bool:
        """Return whether the next batch of writes should keep waiting for more clients to join.

        `size` is the batch's current size in bytes. Call this every millisecond.
        """
        if not self._is_waiting:
            return False
        missing, silence_ms = len(self._missing), now_ms - self._last_request_ms
        silence_ms_max = self._silence_ms_max
        if self._has_new_request and silence_ms <= silence_ms_max + 1:  # else it came too late
            self._last_request_ms, silence_ms = now_ms, 0
        self._has_new_request = False
        if missing <= FEW_MISSING_SHARE * self._expected:
            silence_ms_max = 0
        if missing <= MISSING_SHARE_MAX * self._expected or size >= LARGE_BATCH_BYTES:
            self._is_waiting = False
        elif silence_ms > silence_ms_max or now_ms >= self._deadline_ms:
            self._is_waiting = False
            self._mark_missing_as_slow()
        if not self._is_waiting:
            self._missing = set()
        return self._is_waiting

    def _mark_missing_as_slow(self) -> None:
        if len(self._slow) + len(self._missing) > SLOW_CLIENTS_MAX:
            self._slow.clear()
        for client in self._missing:
            self._slow.setdefault(client, SkipBackoff()).on_failure()


class SkipBackoff:
    """An exponential backoff that skips attempts instead of waiting for some time.

    After each failure it skips twice as many attempts (1, 2, 4, ...), up to SKIPPED_MAX.
    """

    def __init__(self) -> None:
        self._remaining_skips = 0
        self._next_skips = 1

    def should_try(self) -> bool:
        """Return whether to try now, or False to skip this attempt because of a recent failure."""
        if self._remaining_skips:
            self._remaining_skips -= 1
            return False
        return True

    def on_failure(self) -> None:
        """Back off after a failure: make the next few calls of `should_try` return False.

        The number of such calls doubles with each failure, up to `SKIPPED_MAX`.
        """
        self._remaining_skips = self._next_skips
        self._next_skips = min(2 * self._next_skips, SKIPPED_MAX)
