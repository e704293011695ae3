"""Recognizes the exceptions that signal handlers raise, such as Celery's soft time limit.

This inspects frames because Celery needs it: its `SoftTimeLimitExceeded` is an ordinary
`Exception`, and must reach the task even if it interrupts a codec or a transaction.
"""

from inspect import getargvalues
from traceback import walk_tb
from types import FrameType


def is_interruption(error: BaseException) -> bool:
    """Return whether an exception has interrupted the code that it came from.

    Code that catches every failure of an application's function, such as a codec, must let these
    pass unchanged.
    """
    if not isinstance(error, Exception):
        return True
    return any(_is_signal_handler(frame) for frame, _ in walk_tb(error.__traceback__))


def _is_signal_handler(frame: FrameType) -> bool:
    """A handler can raise any type, but Python passes it the frame that it has interrupted."""
    names, varargs, _, values = getargvalues(frame)
    arguments = [values.get(name) for name in names]
    if varargs and isinstance(values.get(varargs), tuple):
        arguments += values[varargs]
    return frame.f_back is not None and any(each is frame.f_back for each in arguments)
