"""The C library and /proc, either of which may lack what the other modules ask for."""

import ctypes
from functools import cache
from pathlib import Path
from typing import Any

PROC = Path("/proc")


@cache
def libc(name: str, result: type = ctypes.c_int) -> Any:  # noqa: ANN401 - C functions are untyped
    """Return a function of the C library, or None if this system does not have it."""
    try:
        function = getattr(ctypes.CDLL(None, use_errno=True), name)
    except AttributeError, OSError:
        return None
    function.restype = result
    return function
