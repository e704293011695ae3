"""The timer of a request in flight. The selector decides when it has run for too long."""

from msgspec import Struct


class Wait(Struct, eq=False):
    """How long one request has gone without a sign of progress."""

    sent_at: float
    progress_at: float  # at first, equal to `sent_at`
    resends: int  # how often its calls were resent before, for lack of a response
    is_in_line: bool = True  # the server may have queued it behind earlier requests

    def on_progress(self, at: float) -> None:
        self.progress_at = max(self.progress_at, at)
