"""The three ways a call can end: applied, not applied, or unknown."""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from ...messages.errors import ErrorCode
from ...messages.history import KeyRange

NEVER = float("inf")

_CODES = {int(code): code for code in ErrorCode}


class Ok(NamedTuple):
    """The operation was applied. `revision` is the store's revision at that moment."""

    value: Any  # of the type that its command declares
    revision: int


new_ok: Callable[[tuple[Any, int]], Ok] = partial(tuple.__new__, Ok)
"""Converts (value, revision) to an `Ok`, in a third of the time that calling the class takes."""


class Scoped[T](NamedTuple):
    """The value of a scan or a watch of several shard keys, which one region has served.

    The result and its revision cover only `scope`, the part of the range that this region holds.
    """

    result: T
    scope: KeyRange


class Failed(NamedTuple):
    """The operation was not applied and never will be.

    Attributes:
        code: Why the operation failed.
        limit: A number for the error message, such as the size limit that was exceeded, or 0.
        region: The region of a sharded space that did not respond in time, or 0.
    """

    code: ErrorCode
    limit: int = 0
    region: int = 0


class Unknown(NamedTuple):
    """The write's outcome is unknown: it may have been applied, or may be applied later."""

    code: ErrorCode
    region: int = 0  # as in `Failed`


Outcome = Ok | Failed | Unknown

Token = Any
"""An opaque value that the caller submits with a call, and gets back with the call's outcome."""

Completion = tuple[Token, Outcome]


def rejected(code: int, limit: int) -> Failed:
    """Return the outcome of an operation that a server rejected with the error `code`.

    `limit` is a number for the error message, such as the size limit that was exceeded, or 0.
    """
    # An unknown code comes from a newer server.
    return Failed(_CODES.get(code, ErrorCode.BAD_VERSION), limit)
