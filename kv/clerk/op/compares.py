"""The conditions of a transaction."""

from collections.abc import Callable
from functools import partial
from operator import eq, gt, index, lt, ne
from typing import Any, SupportsIndex

from ...commands.transaction import (
    CREATE_REVISION,
    LEASE,
    MOD_REVISION,
    RELATIONS,
    UNCHANGED,
    VALUE,
    VERSION,
    Compare,
)
from .values import Codec, Text, encode_if_text, encode_key, key_range

EQUAL, NOT_EQUAL = RELATIONS.index(eq), RELATIONS.index(ne)


class ValueCompare(Compare):
    """A value comparison that keeps its operand unencoded until the client's codec is known."""

    value: object

    @classmethod
    def of(cls, compare: Compare, value: object) -> ValueCompare:
        """Return a copy of `compare` that also holds `value`, for the client's codec to encode."""
        instance = cls(*compare)
        instance.value = value
        return instance


class AllOf(Compare):
    """A compare that holds only if `others` do too. Each of them must name its space."""

    others: tuple[Compare, ...]

    @classmethod
    def of(cls, first: Compare, *others: Compare) -> AllOf:
        """Combine compares into one."""
        instance = cls(*first)
        instance.others = others
        return instance


def recode_compare(compare: Compare, codec: Codec[Any]) -> Compare:
    if isinstance(compare, ValueCompare):
        return Compare(*compare)._replace(operand=codec.encode(compare.value))
    return compare


class Comparable:
    """One side of a transaction's condition, such as the value or the version of a key.

    Apply `==`, `!=`, `<` or `>` to build the condition. A condition on a key range must hold for
    every key in the range. An empty range is treated like a missing key.
    """

    __hash__: None  # type: ignore[assignment]

    def __init__(
        self,
        target: int,
        key: Text | None = None,
        *,
        prefix: Text | None = None,
        start: Text = b"",
        end: Text = b"",
    ) -> None:
        self._target = target
        if key is None:
            self._range = key_range(prefix, start, end)
        elif prefix is not None or start or end:
            raise ValueError("a compare takes either a key or a range, not both")
        else:
            encoded = encode_key(key)
            self._range = encoded, encoded + b"\0"

    def __eq__(self, operand: object) -> Compare:  # type: ignore[override]
        return self._compare(eq, operand)

    def __ne__(self, operand: object) -> Compare:  # type: ignore[override]
        return self._compare(ne, operand)

    def __lt__(self, operand: object) -> Compare:
        return self._compare(lt, operand)

    def __gt__(self, operand: object) -> Compare:
        return self._compare(gt, operand)

    def _compare(self, relation: Callable[[Any, Any], bool], operand: object) -> Compare:
        fields = (self._target, RELATIONS.index(relation), *self._range)
        if self._target == VALUE:
            return ValueCompare.of(Compare(*fields, encode_if_text(operand)), operand)
        if type(operand) is not int and not isinstance(operand, SupportsIndex):  # that one is slow
            raise TypeError(f"compare revisions, versions and leases with an int, not {operand!r}")
        return Compare(*fields, index(operand))


value = partial(Comparable, VALUE)
"""A key's encoded value. As in etcd, every value compare of a missing key fails."""

version = partial(Comparable, VERSION)
"""How many times a key was written since it was created; 0 if it is missing."""

create_revision = partial(Comparable, CREATE_REVISION)
"""The revision that created a key; 0 if it is missing."""

mod_revision = partial(Comparable, MOD_REVISION)
"""The revision that last changed a key; 0 if it is missing."""

lease = partial(Comparable, LEASE)
"""The ID of the lease that a key is attached to; 0 if there is none."""


def exists(
    key: Text | None = None, *, prefix: Text | None = None, start: Text = b"", end: Text = b""
) -> Compare:
    """Build a compare that holds if the key exists, or if the range is not empty."""
    return version(key, prefix=prefix, start=start, end=end) > 0


def missing(
    key: Text | None = None, *, prefix: Text | None = None, start: Text = b"", end: Text = b""
) -> Compare:
    """Build a compare that holds if the key does not exist, or if the range is empty."""
    return version(key, prefix=prefix, start=start, end=end) == 0


def unchanged(
    since: int, prefix: Text | None = None, *, start: Text = b"", end: Text = b""
) -> Compare:
    """Build a compare that holds if no key in the range changed after revision `since`."""
    return Compare(UNCHANGED, EQUAL, *key_range(prefix, start, end), since)
