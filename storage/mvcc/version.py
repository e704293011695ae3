"""The types that represent one change to a key, in memtables and on disk.

The garbage collector does not track their instances (`gc=False`). It would otherwise pause all
threads to traverse a million of them. None of them may therefore be part of a reference cycle.

Code that runs for every key compares types with `is`, which is faster than `isinstance`.
"""

from collections.abc import Callable
from operator import attrgetter
from typing import final

from msgspec import Struct

from ...messages.history import Position, Row


@final
class Appended(Struct, frozen=True, gc=False):
    """A value in a memtable: the start of a buffer that consecutive appends to a key share."""

    buffer: bytearray
    length: int


@final
class InBlob(Struct, frozen=True, array_like=True, gc=False):
    """A value on disk: the start of the blob that the version at position `owner` stores."""

    owner: Position
    length: int


@final
class Unloaded(Struct, frozen=True, gc=False):
    """A value that is not part of a `Head`. The version at the head's position has it."""

    length: int


class Version(Struct, frozen=True, array_like=True, gc=False):
    """One change to a key. The order of the fields is part of the disk format.

    Attributes:
        number: How many revisions have written the key since it was created, or 0 for a deletion.
            Clients know it as the key's version.
        depth: The number of the key's earlier versions, modulo the checkpoint interval. A version
            with depth 0 is a *checkpoint*, to which historical reads can jump directly.
        previous: The position of the key's previous version, which may be a deletion, or else b"".
        key_growth: 1 if the change created the key, -1 if it deleted the key, and otherwise 0.
        is_overwritten: Whether the key was changed again in the same revision. Such a version
            produces no watch event.
    """

    key: bytes
    create_revision: int
    mod_revision: int
    number: int
    value: bytes | Appended | InBlob
    expiry: int
    position: Position
    depth: int
    previous: Position
    key_growth: int
    is_overwritten: bool = False


class StoredVersion(Version, frozen=True):
    """A version that was read from disk."""

    value: bytes | InBlob


class Head(Struct, frozen=True, gc=False):
    """What the index on disk knows about a key's latest version. See `Version` for the fields."""

    key: bytes
    create_revision: int
    mod_revision: int
    number: int
    value: bytes | Unloaded
    expiry: int
    position: Position
    depth: int


HeadOrVersion = Head | Version

row_of: Callable[[HeadOrVersion], Row] = attrgetter(
    "key", "create_revision", "mod_revision", "number", "value", "expiry"
)
"""Converts a head or a version to a `Row`. Its value must be of type `bytes`."""

position_of_version: Callable[[HeadOrVersion], Position] = attrgetter("position")


def row_with(version: HeadOrVersion, value: bytes) -> Row:
    """Convert a head or a version to a `Row` with the given value."""
    return (
        version.key,
        version.create_revision,
        version.mod_revision,
        version.number,
        value,
        version.expiry,
    )


def value_length(version: HeadOrVersion) -> int:
    """Return the length of a version's value without loading it."""
    value = version.value
    return len(value) if isinstance(value, bytes) else value.length
