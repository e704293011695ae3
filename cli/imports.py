"""Keeps the garbage collector from slowing down a command's imports.

Imports create many objects and hardly any garbage. Searching those objects, during the imports and
again at exit, would take a quarter of a short command's time.
"""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from .interrupt import exit_on_interrupt, raise_on_interrupt

_is_own_process = False


def own_process() -> None:
    """Declare that this process is a command of Kvorum, and not a program that calls one."""
    global _is_own_process  # noqa: PLW0603 - it describes the process
    _is_own_process = True
    sys.set_lazy_imports("normal")  # PYTHON_LAZY_IMPORTS is meant for applications


@contextmanager
def importing() -> Iterator[None]:
    """In our own process, pause the collector, and afterwards exempt all objects from it.

    Ctrl-C exits at once meanwhile, because a library may turn it into an ImportError.
    """
    if not (_is_own_process and gc.isenabled()):
        yield
        return
    gc.disable()
    exit_on_interrupt()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
        raise_on_interrupt()
