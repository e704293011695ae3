"""Sends a child's log records to the parent process, whose handlers then write them."""

import logging
from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from ...concurrency.forks import after_fork, current_process
from .channel import Channel, Logged
from .child_errors import ErrorCopy, plain

_CALL_HANDLERS = logging.Logger.callHandlers


class ForwardingHandler(logging.Handler):
    """The only log handler of a child process."""

    def __init__(self, channel: Channel, levels: Mapping[str, int]) -> None:
        super().__init__()
        self._channel = channel
        self._levels = levels
        self._process = current_process()

    def install(self) -> None:
        """Replace all other handlers. The parent has the same ones, and would log records twice."""
        for logger in [logging.root, *logging.root.manager.loggerDict.values()]:
            if isinstance(logger, logging.Logger):
                logger.handlers.clear()
                logger.propagate = True
        for name, level in self._levels.items():
            logging.getLogger(name).setLevel(level)
        logging.root.addHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        if not self._process.is_current:  # a process that the function has forked has no channel
            logging.StreamHandler().emit(record)
            return
        try:
            logging.Formatter().format(record)  # stores the message and the traceback as text
            fields = vars(record) | {"msg": None, "args": None, "exc_info": None}
            copy = logging.makeLogRecord({name: plain(value) for name, value in fields.items()})
            copy.msg, copy.args = _message_of(record)
            _, error, _ = record.exc_info or (None, None, None)
            self._channel.send(Logged(copy, None if error is None else ErrorCopy.of(error)))
        except Exception:  # noqa: BLE001 - logging never raises
            self.handleError(record)


def remove_logging_hooks() -> None:
    """Hide records from this process's error tracker, because the parent's tracker gets them.

    Sentry does not add a handler, but wraps `Logger.callHandlers`. A process that the function
    forks gets that wrapper back, because its records do not reach the parent.
    """
    set_hook = partial(setattr, logging.Logger, "callHandlers")
    if logging.Logger.callHandlers is not _CALL_HANDLERS:
        after_fork(partial(set_hook, logging.Logger.callHandlers))
        set_hook(_CALL_HANDLERS)


def _message_of(record: logging.LogRecord) -> tuple[object, tuple[object, ...] | None]:
    """Return the `msg` and `args` that the parent gets."""
    if isinstance(record.msg, dict):  # from structlog, whose formatter needs that dict
        return plain(record.msg), None
    # Error trackers group records by their template, so keep it if it gives the same text.
    if type(record.msg) is str and record.args:
        arguments = tuple(map(plain, record.args))
        with suppress(TypeError, ValueError):
            if record.msg % arguments == record.message:
                return record.msg, arguments
    return plain(record.message), None
