"""The signals that ask a command to stop."""

import signal

from .clocks import monotonic

REPEAT_S = 1.0
"""uv can repeat a signal after 200 ms, and a busy thread can delay the handler further."""


class StopRequests:
    """Counts each request to stop once, although it may arrive as several signals.

    `uv run` and `timeout` forward a signal to their child, which has already got it if it was sent
    to the whole process group. A signal within `REPEAT_S` of the last one that counted is therefore
    ignored, whichever signal it is.

    Attributes:
        count: The number of signals that have counted.
    """

    def __init__(self) -> None:
        self.count = 0
        self._counted_at = 0.0

    def accept_signal(self) -> bool:
        """Record that a signal has arrived, and return whether it is a new request."""
        now = monotonic()
        if self.count and now - self._counted_at < REPEAT_S:
            return False
        self._counted_at = now
        self.count += 1
        return True


def termination_signals() -> list[signal.Signals]:
    """Return SIGTERM, and SIGHUP unless `nohup` has ignored it. A closed terminal sends SIGHUP."""
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        return [signal.SIGTERM]
    return [signal.SIGTERM, signal.SIGHUP]


def stop_signals() -> list[signal.Signals]:
    """Return the `termination_signals`, and SIGINT for Ctrl-C."""
    return [*termination_signals(), signal.SIGINT]


class Terminated(KeyboardInterrupt):
    """A termination signal has arrived. The command cleans up as it does after Ctrl-C."""


def raise_terminated(*_: object) -> None:
    """Handle a termination signal by raising `Terminated`."""
    # Both the shell and the kernel report a closed terminal, which must not abort the clean-up.
    signal.signal(signal.SIGHUP, lambda *_: None)
    raise Terminated


def raise_on_termination() -> None:
    """Make the `termination_signals` raise `Terminated` from now on."""
    for number in termination_signals():
        signal.signal(number, raise_terminated)
