"""The keyword arguments that a function's overloads have in common.

An overload then shows only the arguments that decide the type of the result. The function itself
keeps its full signature, and mypy checks that the two agree.
"""

from collections.abc import Iterable
from typing import SupportsIndex, TypedDict

from ..kv.clerk.op import Consistency, Duration
from .target import LoginArgument


class ClerkOptions(TypedDict, total=False):
    """The options of a clerk's constructor."""

    timeout: Duration | None
    login: LoginArgument
    public_key: str | None
    name: str | None


class OpenOptions(TypedDict, total=False):
    """The options of `open` and `open_async`."""

    address: str | None
    join: str | Iterable[str] | None
    key: str | None
    timeout: Duration | None


class ReadOptions(TypedDict, total=False):
    """The options of `get_many`."""

    revision: int
    consistency: Consistency
    timeout: Duration | None


class GetOptions(ReadOptions, total=False):
    """The options of `get`."""

    ttl: Duration | None


class PutOptions(TypedDict, total=False):
    """The options of `put`."""

    ttl: Duration | None
    lease: SupportsIndex
    keep_lease: bool
    must_exist: bool
    timeout: Duration | None
