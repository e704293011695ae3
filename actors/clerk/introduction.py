"""What a client tells the nodes about itself, so that `kvorum top` can name it."""

import os
import sys
from pathlib import PurePath

from ...concurrency.forks import current_process
from ...messages.client import NAME_BYTES_MAX, Introduction
from ...messages.client_codec import encode

INTRODUCTION_S = 10.0
"""How often a connection that is in use repeats its name, as ZeroMQ may reconnect unnoticed."""


def encode_introduction(name: str) -> bytes:
    """Return the frame that introduces this process, by default with its program's name."""
    program = (name or _program_name()).encode(errors="backslashreplace")
    return encode(Introduction(0, program[:NAME_BYTES_MAX], current_process().pid))


def _program_name() -> str:
    try:
        script = PurePath(os.fsdecode(sys.argv[0]))
    except Exception:  # noqa: BLE001 - `sys.argv` can be anything, and the name is only a label
        return "python"
    if script.name == "__main__.py":  # `python -m package`
        return script.parent.name
    return "python" if script.name in ("", "-", "-c", "-m") else script.name
