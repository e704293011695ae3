"""What a KVServer counts of its turns, so that somebody can tell where the time of a put goes.

All of it grows from 0 since the node started: what happened between two looks is the difference.
Times are nanoseconds of the shell's clock, and the shell says what happens: it looks at its clock a
few times a turn, and never for a single frame. A time of frames is summed over frames: a batch of
ten counts ten times, as it does in the mean of what clients see.
"""

from collections import Counter, deque
from collections.abc import Callable

from ...messages.client import Counted, Durations, ErrorCode, TraceRow

REASONS = {value: name.lower() for name, value in vars(ErrorCode).items() if isinstance(value, int)}
"""The names of reasons to refuse a request."""


ALERTING = ErrorCode.NOT_LEADER, ErrorCode.OVERLOADED, ErrorCode.DISK_FULL
"""These are told from the start, as 0: Prometheus notices only counts that grow."""


SAMPLE_MS = 1_000
SAMPLES_MAX = 600
"""A node keeps ten minutes of samples, so that an operator can look back after an incident."""


class ServerCounters:
    """Of batches one is timed at a time; one that leaves while that is on its way is not."""

    def __init__(self) -> None:
        self.measure: Callable[[], Counted] = tuple  # what the node's process uses of its machine
        self.heard = 0  # frames from clients in this turn
        self.waiting = 0  # frames that the last turn left waiting for their batch
        self.left_at = 0  # the batch that is timed; 0: none
        self.reads = 0  # operations that were answered
        self.refused = Counter(dict.fromkeys(ALERTING, 0))  # requests, by reason
        self._waiting_since = 0
        self._ready = 0  # frames that leave, if a batch does; 0: only time passes in the log
        self._oldest_at = 0  # when the first of them was heard
        self._began = 0  # this turn; 0: nothing has happened in it
        self._heard_at = 0
        self._left_with = 0  # so many frames
        self._left_oldest_at = 0
        self._applied_at = 0  # the batch that was applied in this turn
        self._applied_with = self._applied_oldest_at = 0
        self._turns = self._busy_ns = 0
        self._frames = self._decode_ns = self._gather_ns = 0
        self._batched = self._batch_ns = self._apply_ns = self._reply_ns = 0
        self._waits, self._batches = Durations(), Durations()
        self._applies, self._replies, self._answers = Durations(), Durations(), Durations()

    def counted(self) -> Counted:
        """All of them by name."""
        return (
            *self.measure(),
            ("kvserver_turns", self._turns),
            ("kvserver_busy_ns", self._busy_ns),
            ("frames", self._frames),
            ("frames_decode_ns", self._decode_ns),
            ("frames_gather_ns", self._gather_ns),
            ("frames_batched", self._batched),
            ("frames_batch_ns", self._batch_ns),
            ("frames_apply_ns", self._apply_ns),
            ("frames_reply_ns", self._reply_ns),
            ("reads", self.reads),
            *((f"refused_{REASONS[reason]}", count) for reason, count in self.refused.items()),
            *self._waits.counted("batch_waits"),
            *self._batches.counted("batches"),
            *self._applies.counted("batch_applies"),
            *self._replies.counted("batch_replies"),
            *self._answers.counted("batch_answers"),
        )

    @property
    def answers(self) -> tuple[int, int]:
        """How many batches of writes were answered, and how long that took in all."""
        (_, number), (_, total_ns), *_ = self._answers.counted("")
        return number, total_ns

    def on_message(self, now: int) -> None:
        """A message from another actor."""
        if not self._began:
            self._began = now

    def on_first_frame(self, now: int) -> None:
        """The first frame from a client in this turn."""
        self._heard_at = now
        if not self._began:
            self._began = now

    def on_flush(self, now: int) -> None:
        """All that waited was handed in; each frame has waited until all of them were read.

        Where nothing was heard and nothing waits, it may be left out.
        """
        if not self.waiting:
            self._oldest_at = self._heard_at
        self._gather_ns += self.waiting * (now - self._waiting_since)
        self._frames += self.heard
        self._decode_ns += self.heard * (now - self._heard_at)
        self._ready = self.waiting + self.heard
        self._waiting_since = now
        self.heard = 0

    def on_left(self, now: int) -> None:
        """A batch was proposed."""
        if not self.left_at:
            self.left_at = now
            self._left_with = self._ready
            self._left_oldest_at = self._oldest_at
        self._oldest_at = now  # for the requests that did not fit into the batch

    def on_applied(self, began: int, now: int) -> None:
        """The batch that is timed was heard of at `began`, and is applied."""
        if self._left_with:
            self._waits.add(self.left_at - self._left_oldest_at)
            self._batches.add(began - self.left_at)
            self._applies.add(now - began)
        self._batched += self._left_with
        self._batch_ns += self._left_with * (began - self.left_at)
        self._apply_ns += self._left_with * (now - began)
        self._applied_at, self._applied_with = now, self._left_with
        self._applied_oldest_at = self._left_oldest_at
        self.left_at = 0

    def abandon(self) -> None:
        """When the batch on its way comes back, or whether, says nothing."""
        self.left_at = 0

    def on_end(self, now: int) -> None:
        """The turn is over, and its answers have left."""
        if self._applied_with:
            self._reply_ns += self._applied_with * (now - self._applied_at)
            self._replies.add(now - self._applied_at)
            self._answers.add(now - self._applied_oldest_at)
            self._applied_with = 0
        self._ready = 0
        if self._began:
            self._turns += 1
            self._busy_ns += now - self._began
            self._began = 0


class LastMinutes:
    """A row of figures each second (docs/wire.md); the caller supplies all but the time."""

    def __init__(self) -> None:
        self.measure: Callable[[], tuple[int, int]] = lambda: (0, 0)  # bytes in memory, on disk
        self.due_ms = 0
        self._rows: deque[TraceRow] = deque(maxlen=SAMPLES_MAX)

    def add(self, now_ms: int, *values: int) -> None:
        """Add a row; the next one is due at the next whole second, as on the other nodes."""
        self.due_ms = now_ms - now_ms % SAMPLE_MS + SAMPLE_MS
        self._rows.append((now_ms, *values))

    def rows(self, now_ms: int) -> tuple[TraceRow, ...]:
        """All rows, oldest first; each begins with its age."""
        return tuple([(now_ms - at, *values) for at, *values in self._rows])
