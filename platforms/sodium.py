"""Chooses a libsodium that does not slow down this processor."""

import ctypes
import sys
from contextlib import suppress
from itertools import takewhile

from .system import PROC

SODIUM_NAMES = "libsodium.so.26", "libsodium.so.23"

SODIUM_VERSION_MAX = 1, 0, 21
"""Some builds of the next version encrypt with AVX-512."""


SODIUM_FUNCTIONS = (
    *("crypto_box", "crypto_box_afternm", "crypto_box_beforenm", "crypto_box_easy_afternm"),
    *("crypto_box_open", "crypto_box_open_afternm", "crypto_box_open_easy_afternm"),
    *("crypto_box_keypair", "crypto_scalarmult_base", "crypto_secretbox", "crypto_secretbox_open"),
    *("randombytes", "sodium_allocarray", "sodium_free", "sodium_init"),
)
"""What libzmq calls. All of them must come from one library, because it initializes only one."""


def avoid_slow_encryption() -> None:
    """Make libzmq use the system's libsodium, if the one in pyzmq would slow this processor.

    This affects all libraries that the process loads later, so never call it in an application.
    """
    if "zmq" not in sys.modules and is_slowed_by_avx512() and (name := sodium_without_avx512()):
        with suppress(OSError):
            ctypes.CDLL(name, ctypes.RTLD_GLOBAL)


def is_slowed_by_avx512() -> bool:
    """Return whether this is a Skylake or Cascade Lake Xeon, which lowers its clock for AVX-512."""
    with suppress(OSError), (PROC / "cpuinfo").open("rb") as file:
        first_core = b"".join(takewhile(lambda line: line != b"\n", file))
        marks = b"GenuineIntel", b"cpu family\t: 6\n", b"model\t\t: 85\n", b" avx512f"
        return all(mark in first_core for mark in marks)
    return False


def sodium_without_avx512() -> str | None:
    """Return the name of a suitable libsodium on this system, if there is one."""
    for name in SODIUM_NAMES:
        with suppress(OSError, AttributeError, ValueError):
            library = ctypes.CDLL(name, ctypes.RTLD_LOCAL)
            library.sodium_version_string.restype = ctypes.c_char_p
            version = tuple(map(int, library.sodium_version_string().split(b".")))
            is_complete = all(hasattr(library, function) for function in SODIUM_FUNCTIONS)
            if is_complete and version <= SODIUM_VERSION_MAX:
                return name
    return None
