"""Ctrl-C while a command is still loading: it ends at once, where Python would print a traceback.

Before Python reads this file, it loads itself for some milliseconds; nothing can be done there.
"""

import signal

_BEFORE = signal.getsignal(signal.SIGINT)  # a shell may let its background jobs ignore it


def ends_the_program() -> None:
    """Let Ctrl-C end the program at once, without a traceback."""
    if _BEFORE is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)


def raises() -> None:
    """Let Ctrl-C raise KeyboardInterrupt again."""
    signal.signal(signal.SIGINT, _BEFORE)
