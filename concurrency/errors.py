"""Raising an exception that is stored, such as the outcome of a call."""

from copy import copy


def copy_error[E: BaseException](error: E) -> E:
    """Return a copy to raise in place of a stored exception.

    Raising an exception adds the callers' frames to its traceback. A stored one would therefore
    grow each time, and keep the callers' variables alive for as long as it is stored.

    The copy has the original's type, attributes, notes, cause and traceback.
    """
    duplicate = copy(error)
    if hasattr(error, "__notes__"):
        duplicate.__notes__ = list(error.__notes__)
    duplicate.__cause__ = error.__cause__
    duplicate.__context__ = error.__context__
    duplicate.__suppress_context__ = error.__suppress_context__
    return duplicate.with_traceback(error.__traceback__)
