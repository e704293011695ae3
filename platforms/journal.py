"""Tells systemd's journal the priority of what a process writes to standard error."""

import os
import sys

_PRIORITIES = {"debug": 7, "info": 6, "warning": 4, "error": 3}


def is_journal() -> bool:
    """Return whether standard error goes to the journal, as described in systemd.exec(5)."""
    stream = os.environ.get("JOURNAL_STREAM")
    if not stream:
        return False
    try:  # a child inherits the variable, even if it writes to a file
        status = os.fstat(sys.stderr.fileno())
    except (OSError, ValueError):
        return False
    return stream == f"{status.st_dev}:{status.st_ino}"


def with_priority(level: str, text: str) -> str:
    """Mark each line with a log level, if standard error goes to the journal."""
    if not is_journal():
        return text
    return "\n".join(f"<{_PRIORITIES[level]}>{line}" for line in text.split("\n"))
