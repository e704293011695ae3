"""What the integrations share: their optional dependency, and their connection setting."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import cache
from importlib import import_module
from os import PathLike
from pathlib import Path
from typing import Any

from ..client import Clerk, op

Database = str | Path | list[str] | Clerk[Any] | Callable[[], Clerk[Any]] | None
"""The endpoints of a `Clerk`, a clerk, or a function that returns one."""

SKEW_MAX = timedelta(days=1)
"""Clocks that differ by less than this never make a firing repeat."""


def is_impossible(db: Clerk[bytes], last_run: datetime, now: datetime) -> bool:
    """Return whether a run is dated far in the future, for this process and for the cluster."""
    limit = last_run - SKEW_MAX
    return now < limit and db.call(op.wall_clock(timeout=1)) < 1000 * limit.timestamp()


@contextmanager
def needs_extra(name: str) -> Iterator[None]:
    """Explain how to install what the block fails to import. `name` is the extra and its module."""
    try:
        import_module(name)  # if all imports are lazy, those in the block fail only later
        yield
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(
            f"kvorum.jobs.{name} needs {error.name}; run: pip install 'kvorum[{name}]'",
            name=error.name,
        ) from error


def connector(database: Database) -> Callable[[], Clerk[bytes]]:
    """Check the setting without connecting, and return a function that provides its clerk.

    If `database` is a function, it is called on first use, and again until it succeeds.
    """
    if database is None or isinstance(database, str | PathLike | list | tuple):
        database = Clerk(database)
    if callable(database):
        factory = cache(database)
        return lambda: _with_bytes(factory())
    _with_bytes(database)
    return lambda: _with_bytes(database)


def _with_bytes(clerk: object) -> Clerk[bytes]:
    if not isinstance(clerk, Clerk):
        raise TypeError(
            "the database must be a URL, a blocking Clerk or a function that returns one,"
            f" not {type(clerk).__name__}"
        )
    return clerk.with_codec("bytes")
