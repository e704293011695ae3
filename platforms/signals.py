"""The signals that ask a command to stop."""

import signal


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
