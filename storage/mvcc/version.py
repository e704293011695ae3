"""Defines the tuple that represents one MVCC version of a key, in memtables and on disk.

It is a plain tuple because Python's garbage collector stops tracking plain tuples. With a million
instances of a class, it would pause all threads to traverse them.

The constants in this module are the indexes of the fields. The first six fields form a `Row`. A
*head* is a key's latest version as stored in the on-disk index: a shorter tuple whose last field is
`DEPTH`.
"""

from typing import Any, Final

Version = tuple[Any, ...]

KEY, CREATE_REVISION, MOD_REVISION, VERSION = 0, 1, 2, 3

VALUE: Final = 4
"""The index of the value field in a version tuple. The field holds one of:

- bytes: The value.
- (bytearray, length): The start of a buffer that consecutive appends share in a memtable.
- (position, length): The start of the blob that the version at that position stores on disk.
- int: The length of a value that was not loaded. Only a head has this.
"""

SOURCE, LENGTH = 0, 1
"""The indexes within a value field that is a pair."""

EXPIRY, POSITION = 5, 6

DEPTH = 7
"""The field that counts a key's earlier versions, modulo the checkpoint interval.

A version with depth 0 is a *checkpoint*, which historical reads can jump to directly.
"""

PREVIOUS = 8
"""The index of the field that holds the position of the key's previous version.

The previous version may be a tombstone. The field is b"" if there is no previous version.
"""

DELTA = 9
"""The index of the field that holds the version's effect on the number of keys.

The field is 1 if the version created the key, -1 if it deleted the key, and otherwise 0.
"""

IS_OVERWRITTEN = 10
"""The index of the flag that is set if the key was changed again in the same revision.

A version with this flag produces no watch event.
"""

ROW = slice(POSITION)


def value_length(version: Version) -> int:
    """Return the length of a version's value without loading it."""
    value = version[VALUE]
    if type(value) is bytes:
        return len(value)
    length: int = value if type(value) is int else value[LENGTH]
    return length
