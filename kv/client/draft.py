"""A transaction while its program still decides: what it has read, and what it will write.

Everything is read as of one revision. What the program has written itself is laid over it, by the
same code that servers execute. Only when the program is done is anything sent: the writes, to be
done if nothing that was read has changed.

Its methods are dialogues: they yield what they ask the cluster, and are sent the results.
"""

from typing import Any, TypeVar

from ...messages.client import VALUE_BYTES_LIMIT
from ...messages.history import Record
from ..commands.delete import Delete
from ..commands.increment import Increment
from ..commands.put import Append, Put
from ..commands.transaction import MOD_REVISION, UNCHANGED, VERSION, Compare
from .dialogues import Dialogue
from .op import Item, Page, Request, Text, in_space, key_of, name_of, page, range_of
from .op import txn as transaction

T = TypeVar("T")

Write = Put | Append | Delete | Increment
"""What a transaction may write: each is about one key."""

Place = tuple[bytes | None, bytes]
"""A space and a key in it."""


class OneKey:
    """A key as operations see it, without any other."""

    value_bytes_max = VALUE_BYTES_LIMIT

    def __init__(self, value: bytes | None) -> None:
        self.value = value

    def get(self, _: bytes) -> bytes | None:
        """The value, None where there is none."""
        return self.value

    def keys(self, _: bytes | None) -> "OneKey":
        return self

    def exists(self, _: bytes) -> bool:
        """Whether there is a value."""
        return self.value is not None

    def size(self, _: bytes) -> int:
        """How long it is."""
        return len(self.value or b"")

    def record(self, _: bytes) -> Record | None:
        """The value; when it changed is not known here, and nobody asks."""
        return None if self.value is None else Record(0, 0, 0, self.value)

    def put(self, _: bytes, value: bytes, __: int = 0) -> None:
        """Set the value."""
        self.value = value

    def append(self, _: bytes, value: bytes) -> None:
        """Add to the end of the value."""
        self.value = (self.value or b"") + value

    def delete(self, _: bytes) -> None:
        """Let there be no value."""
        self.value = None


class Draft:
    """One attempt of a transaction; `space` None is where the transaction itself is."""

    def __init__(self, timeout: float | None, space: bytes = b"") -> None:
        self._space = space  # where the transaction itself is
        self._timeout = timeout  # of each question
        self._revision = 0  # that everything is read at; 0: nothing was read yet
        self._items: dict[Place, Item | None] = {}  # as they were read
        self._ranges: list[tuple[bytes | None, bytes, bytes]] = []  # that were read
        self._writes: list[tuple[bytes | None, Write]] = []

    def space_of(self, name: Text) -> bytes | None:
        """The `space` of a name. A key with two names would not see its own writes."""
        space = name_of(name) if name else b""
        return None if space == self._space else space

    def write(self, command: Write, space: bytes | None = None) -> None:
        """It will be done at the end, after those before."""
        self._writes.append((space, command))

    def get(
        self,
        given: Text,
        default: Any,  # noqa: ANN401 - as that of a dict
        space: bytes | None = None,
    ) -> Dialogue[Any]:
        """The value of a key; Rejected if what this transaction writes to it is not possible."""
        key = key_of(given)
        place = space, key
        if place not in self._items:
            found = yield from self._page(space, key, key + b"\0")
            self._items[place] = found.items[0] if found.items else None
        item = self._items[place]
        value = self._written(place, item.value if item else None)
        return default if value is None else value

    def scan(
        self, prefix: Text | None, first: Text, last: Text, space: bytes | None = None
    ) -> Dialogue[list[tuple[bytes, bytes]]]:
        """All keys and values of a range."""
        low, high = range_of(prefix, first, last)
        values: dict[bytes, bytes] = {}
        rest: tuple[bytes, bytes] | None = (low, high)
        while rest is not None:
            found = yield from self._page(space, *rest)
            values |= {item.key: item.value for item in found.items}
            rest = found.rest
        self._ranges.append((space, low, high))
        keys = {
            key
            for where, (key, *_) in self._writes
            if where == space and key >= low and (not high or key < high)
        }
        written = [
            (key, self._written((space, key), values.get(key))) for key in values.keys() | keys
        ]
        return sorted((key, value) for key, value in written if value is not None)

    def commit(self) -> Dialogue[bool]:
        """Do all writes at once; False if something that was read has changed."""
        if not self._writes:
            return True  # what was read was true at one moment
        compares = [_is_as_read(place, item) for place, item in self._items.items()]
        compares += [
            Compare(UNCHANGED, 0, low, high, self._revision, space)
            for space, low, high in self._ranges
        ]
        requests = [_in(space, Request[Any](command)) for space, command in self._writes]
        done = yield transaction(compares, requests, timeout=self._timeout)
        if done.succeeded:
            self._writes.clear()  # a second commit must not repeat them
        return bool(done.succeeded)

    def _page(self, space: bytes | None, first: bytes, last: bytes) -> Dialogue[Page]:
        """Some keys, as of the revision that the first question of all was answered at."""
        found: Page = yield _in(space, page(first, last, self._revision, timeout=self._timeout))
        self._revision = found.revision
        return found

    def _written(self, place: Place, value: bytes | None) -> bytes | None:
        """What the writes so far make of it."""
        found: Any = OneKey(value)
        for space, command in self._writes:
            if (space, command.key) == place:
                command.apply(found)
        return OneKey.get(found, place[1])


def _in(space: bytes | None, request: Request[T]) -> Request[T]:
    return request if space is None else in_space(space, request)


def _is_as_read(place: Place, item: Item | None) -> Compare:
    """A key that is missing, and was missing, is as it was read, whatever came between."""
    space, key = place
    if item is None:
        return Compare(VERSION, 0, key, key + b"\0", 0, space)
    return Compare(MOD_REVISION, 0, key, key + b"\0", item.mod_revision, space)
