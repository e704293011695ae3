"""Read a key: its value, or also when it changed."""

from typing import Any, NamedTuple

from .command import Key, Keys, Request, Text, key_of


class Item(NamedTuple):
    """A key, its value, and the revisions that say when it changed."""

    key: bytes
    value: bytes
    version: int  # how many revisions changed it since it was created
    create_revision: int  # the revision that created it
    mod_revision: int  # that of its last change
    lease: int = 0  # the key is deleted when that lease ends; 0: it has none


class Get(NamedTuple):
    """The value, now (revision 0) or as it was."""

    key: Key
    revision: int = 0

    def apply(self, keys: Keys) -> bytes | None:
        """Find it; None where there is none."""
        if not self.revision:
            return keys.get(self.key)
        for _, record in keys.scan(self.key, self.key + b"\0", self.revision):
            return record.value
        return None


class Lookup(NamedTuple):
    """The value and its revisions."""

    key: Key
    revision: int = 0

    def apply(self, keys: Keys) -> tuple[Any, ...] | None:
        """Find them; None where there is no value."""
        if not self.revision:
            return keys.record(self.key)
        for _, record in keys.scan(self.key, self.key + b"\0", self.revision):
            return record
        return None


def get(
    key: Text,
    default: Any = b"",  # noqa: ANN401 - as that of a dict
    revision: int = 0,
    level: str = "linearizable",
    timeout: float | None = None,
) -> Request[bytes]:
    """The value of a key, by default the empty one where it has none."""
    return Request(Get(key_of(key), revision), timeout, level, default)


def lookup(
    key: Text, revision: int = 0, level: str = "linearizable", timeout: float | None = None
) -> Request[Item | None]:
    """The value of a key and when it changed, None if it has none."""
    named = key_of(key)

    def result(told: tuple[Any, ...]) -> Item:
        create_revision, mod_revision, version, value, lease = told
        return Item(named, value, version, create_revision, mod_revision, lease)

    return Request(Lookup(named, revision), timeout, level, None, result)
