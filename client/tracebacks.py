"""Formats and logs an application's exception, even if Python fails to format it.

To add a hint to a `ModuleNotFoundError`, Python imports the parent package and lists directories.
That search fails if the parent is missing too, or if no descriptor is free. `logger.exception` then
raises an exception itself, which would end the loop that has called the application.
"""

import logging
from traceback import format_exception, format_exception_only, format_list, walk_tb


def format_error(error: BaseException, *, has_frames: bool) -> str:
    """Return the text of an exception, after its traceback if `has_frames` is set."""
    try:
        return "".join(format_exception(error) if has_frames else format_exception_only(error))
    except Exception:  # noqa: BLE001 - the cause is in the application's environment
        return _format_plainly(error, has_frames=has_frames)


def log_error(logger: logging.Logger, error: BaseException, template: str, *args: object) -> None:
    """Log a message with an exception and its traceback, as `logger.exception` does."""
    try:
        format_exception(error)
    except Exception:  # noqa: BLE001 - the log's handlers would fail in the same way
        details = _format_plainly(error, has_frames=True)
        logger.error(template + "\n%s", *args, details, stacklevel=2)  # noqa: G003, TRY400
    else:
        # `logging` would ignore a falsy exception, such as one whose `__len__` is 0.
        exc_info = type(error), error, error.__traceback__
        logger.error(template, *args, exc_info=exc_info, stacklevel=2)


def _format_plainly(error: BaseException, *, has_frames: bool) -> str:
    """Format an exception without hints and causes, and without asking its modules' loaders."""
    frames = walk_tb(error.__traceback__) if has_frames else ()
    places = [
        (frame.f_code.co_filename, line, frame.f_code.co_name, None) for frame, line in frames
    ]
    return "".join([*format_list(places), f"{type(error).__qualname__}: {error}"])
