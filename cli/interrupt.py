"""Makes Ctrl-C exit without a traceback while a command is still importing its modules."""

import signal

_ORIGINAL_HANDLER = signal.getsignal(signal.SIGINT)  # a shell may make background jobs ignore it


def exit_on_interrupt() -> None:
    """Make Ctrl-C terminate the process immediately."""
    if _ORIGINAL_HANDLER is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)


def raise_on_interrupt() -> None:
    """Undo `exit_on_interrupt`, so that Ctrl-C raises `KeyboardInterrupt` as usual."""
    signal.signal(signal.SIGINT, _ORIGINAL_HANDLER)
