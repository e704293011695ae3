"""Sends a child's log records to the parent process, whose handlers then write them."""

import logging
from collections.abc import Mapping

from ....actors.clerk.forks import current_process
from .channel import Channel

_SCALARS = str, bytes, int, float, bool, type(None)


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
            # structlog passes a dict as the message, and its formatter needs that dict.
            message = record.msg if isinstance(record.msg, dict) else record.message
            fields = vars(record) | {"msg": message, "args": None, "exc_info": None}
            self._channel.send(logging.makeLogRecord({k: _plain(v) for k, v in fields.items()}))
        except Exception:  # noqa: BLE001 - logging never raises
            self.handleError(record)


def _plain(value: object) -> object:
    """Return a value that the parent can certainly unpickle."""
    if type(value) in _SCALARS:
        return value
    if isinstance(value, dict):
        return {str(key): _plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    return str(value)
