"""Decides how long a batch of writes waits for more clients to join it."""

from collections.abc import Collection

BATCH_MS = 4
"""How long a batch of writes or reads may wait behind a small one."""

DELAY_MS_PER_WRITE = 2
DELAY_MS_MAX = 20

LARGE_BATCH_BYTES = 65_536
"""A batch of this size is never delayed, because its per-entry overhead is already negligible."""

SLOW_MS = 250
"""A client that a batch has waited for in vain is not waited for again for up to this long."""


def wait_ms_after(writes: int) -> int:
    """Return how long a batch may wait for the previous batch to commit, or for its clients.

    The wait is short, so that round trips overlap on a slow disk or network. It grows with the
    number of `writes` in the previous batch, because a busy node is short of processor time, and
    more and smaller log entries would only slow it down.
    """
    return min(max(BATCH_MS, DELAY_MS_PER_WRITE * writes), DELAY_MS_MAX)


class BatchDelay:
    """Delays a batch of writes briefly, so that more clients can join the batch.

    Many clients send their next write as soon as they get a response. Without the delay, such a
    write just misses the next batch and has to wait for a whole commit (decision 0007). The batch
    therefore waits for as long as these clients keep arriving within one commit time of each other.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all clients."""
        self._recent: tuple[set[bytes], set[bytes]] = (set(), set())  # clients of the last batches
        self._missing: set[bytes] = set()
        self._slow: set[bytes] = set()
        self._has_arrival = False
        self._commit_ms = self._deadline_ms = self._arrival_ms = self._slow_until_ms = 0

    def start(
        self, answered: set[bytes], queued: Collection[bytes], now_ms: int, commit_ms: int
    ) -> None:
        """Start waiting for the clients that a batch has answered, unless they have writes queued.

        `commit_ms` is how long that batch took to commit.
        """
        if now_ms >= self._slow_until_ms:
            self._slow = set()
            self._slow_until_ms = now_ms + SLOW_MS
        previous, before_previous = self._recent
        self._recent = answered, previous
        # Wait only for frequent writers: those that were also in one of the two batches before.
        self._missing = (answered & (previous | before_previous)).difference(queued, self._slow)
        self._commit_ms = commit_ms
        self._has_arrival = False
        self._deadline_ms = now_ms + wait_ms_after(len(answered))
        self._arrival_ms = now_ms

    def on_request(self, client: bytes) -> None:
        """Stop waiting for a client, because it has sent a request."""
        if client in self._missing:
            self._missing.remove(client)
            self._has_arrival = True

    def should_wait(self, size: int, now_ms: int) -> bool:
        """Return whether a batch of `size` bytes keeps waiting. Call this every millisecond."""
        if self._has_arrival:
            self._arrival_ms = now_ms
            self._has_arrival = False
        if size >= LARGE_BATCH_BYTES or now_ms >= self._deadline_ms:
            self._missing.clear()
        elif now_ms - self._arrival_ms > self._commit_ms:
            self._slow |= self._missing
            self._missing.clear()
        return bool(self._missing)
