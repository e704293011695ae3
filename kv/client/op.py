"""Operations and compares, as batches and transactions take them.

op.put("a", "1") is what clerk.put("a", "1") does; the signatures are the same. In a transaction,
`level` and `timeout` of its parts mean nothing. op.version("a") == 0 is a compare: ==, !=, < and >
make one. Of a range, it must hold for each key; an empty range is compared as a missing key is.
"""

from functools import partial
from operator import eq, gt, lt, ne
from typing import Any

from ..commands.command import Request, Text, key_of, value_of, with_revision
from ..commands.compact import compact
from ..commands.delete import delete, delete_range
from ..commands.get import Item, get, lookup
from ..commands.increment import increment
from ..commands.leases import grant, keep_alive, leases, revoke, time_to_live
from ..commands.members import lead, remove_member, set_learner, set_member
from ..commands.put import append, attach, put
from ..commands.scan import page, range_of, sort
from ..commands.spaces import InSpace, create_space, drop_space, in_space, spaces
from ..commands.transaction import (
    CREATED,
    LEASE,
    MODIFIED,
    RELATIONS,
    UNCHANGED,
    VALUE,
    VERSION,
    Compare,
    compare_and_set,
    create,
)
from ..commands.transaction import transaction as txn
from ..commands.watch import changes

__all__ = [
    "append",
    "attach",
    "changes",
    "compact",
    "compare_and_set",
    "create",
    "create_revision",
    "create_space",
    "delete",
    "delete_range",
    "drop_space",
    "exists",
    "get",
    "grant",
    "in_space",
    "increment",
    "keep_alive",
    "lead",
    "lease",
    "leases",
    "lookup",
    "missing",
    "mod_revision",
    "page",
    "previous",
    "put",
    "remove_member",
    "revoke",
    "set_learner",
    "set_member",
    "sort",
    "spaces",
    "time_to_live",
    "txn",
    "unchanged",
    "value",
    "version",
    "with_revision",
]


def previous(write: Request[Any]) -> Request[Item | None]:
    """Do this write of one key; returns the item that was there before, None if there was none."""
    command: Any = write.command
    if isinstance(write.command, InSpace):
        return in_space(command.name, previous(write._replace(command=command.operation)))
    both = txn(then=[lookup(command.key), write], timeout=write.timeout)
    return Request(both.command, both.timeout, result=lambda told: both.returns(told).results[0])


class Compared:
    """What is compared: a value or a revision of a key, or of each key of a range."""

    __hash__: None  # type: ignore[assignment]  # == makes a compare, and tells nothing

    def __init__(
        self,
        what: int,
        key: Text | None = None,
        prefix: Text | None = None,
        first: Text = b"",
        last: Text = b"",
    ) -> None:
        self._what = what
        self._range = range_of(prefix, first, last)
        if key is not None:
            if prefix is not None or first or last:
                raise ValueError("a compare is about a key or a range, and not both")
            self._range = key_of(key), key_of(key) + b"\0"

    def __eq__(self, operand: Text | int) -> Compare:  # type: ignore[override]
        return self._compare(eq, operand)

    def __ne__(self, operand: Text | int) -> Compare:  # type: ignore[override]
        return self._compare(ne, operand)

    def __lt__(self, operand: Text | int) -> Compare:
        return self._compare(lt, operand)

    def __gt__(self, operand: Text | int) -> Compare:
        return self._compare(gt, operand)

    def _compare(self, relation: Any, operand: Text | int) -> Compare:  # noqa: ANN401
        given = operand if isinstance(operand, int) else value_of(operand)
        if isinstance(given, int) == (self._what == VALUE):
            raise TypeError("a value is compared with bytes or str, all else with a number")
        return Compare(self._what, RELATIONS.index(relation), *self._range, given)


value = partial(Compared, VALUE)
"""The value; a missing key has none, and so no compare of it holds."""

version = partial(Compared, VERSION)
"""How many revisions have changed the key since it was created; 0 if it is missing."""

create_revision = partial(Compared, CREATED)
"""The revision that created the key; 0 if it is missing."""

mod_revision = partial(Compared, MODIFIED)
"""The revision of the key's last change; 0 if it is missing."""

lease = partial(Compared, LEASE)
"""The number of the lease that the key ends with; 0 if it has none."""


def exists(
    key: Text | None = None, prefix: Text | None = None, first: Text = b"", last: Text = b""
) -> Compare:
    """The key has a value, or the range has keys."""
    return version(key, prefix, first, last) > 0


def missing(
    key: Text | None = None, prefix: Text | None = None, first: Text = b"", last: Text = b""
) -> Compare:
    """The key has no value, or the range no keys."""
    return version(key, prefix, first, last) == 0


def unchanged(
    since: int, prefix: Text | None = None, first: Text = b"", last: Text = b""
) -> Compare:
    """No key of the range was set or deleted after that revision."""
    return Compare(UNCHANGED, RELATIONS.index(eq), *range_of(prefix, first, last), since)
