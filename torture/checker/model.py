"""The checker's model: a multi-version map, and the times at which clients saw its revisions."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from operator import attrgetter, itemgetter

from ..history import Operation, Version, Write

_REVISION = attrgetter("revision")


class Sightings:
    """When clients first saw each value of an increasing number, such as a revision or a token."""

    def __init__(self, seen: Iterable[tuple[int, Operation]]) -> None:
        self._records: list[tuple[int, Operation]] = []
        for number, operation in sorted(seen, key=lambda each: each[1].end):
            if not self._records or number > self._records[-1][0]:
                self._records.append((number, operation))

    def first(self, number: int, before: float) -> Operation | None:
        """Return the first call that saw `number` or more, if it ended before this time."""
        index = bisect_left(self._records, number, key=itemgetter(0))
        if index < len(self._records) and self._records[index][1].end < before:
            return self._records[index][1]
        return None

    def highest(self, before: float) -> int:
        """Return the highest number that was seen before this time."""
        index = bisect_left(self._records, before, key=lambda each: each[1].end)
        return self._records[index - 1][0] if index else 0


class Store:
    """Every version of every key. `log` lists them in revision order."""

    def __init__(self) -> None:
        self.log: list[Version] = []
        self._versions: dict[str, list[Version]] = {}
        self._keys: list[str] = []

    def add(self, version: Version) -> None:
        if version.key not in self._versions:
            insort(self._keys, version.key)
        self._versions.setdefault(version.key, []).append(version)
        self.log.append(version)

    def apply(self, write: Write, revision: int) -> None:
        old = self.get(write.key, revision)
        value, lease = write.value, write.lease
        match write.action:
            case "delete":
                if old.value is not None:
                    self.add(Version(write.key, None, revision))
                return
            case "append":
                value, lease = (old.value or "") + write.value, old.lease
            case "increment":
                number = int(old.value) if old.value and old.value.isdecimal() else 0
                value, lease = str(number + 1), old.lease
        created = old.created or revision
        self.add(Version(write.key, value, revision, old.version + 1, created, lease))

    def get(self, key: str, revision: int) -> Version:
        """Return a key as of a revision."""
        versions = self._versions.get(key, [])
        index = bisect_right(versions, revision, key=_REVISION)
        return versions[index - 1] if index else Version(key, None)

    def following(self, key: str, revision: int) -> Version | None:
        """Return a key's first change after a revision."""
        versions = self._versions.get(key, [])
        index = bisect_right(versions, revision, key=_REVISION)
        return versions[index] if index < len(versions) else None

    def keys(self, prefix: str) -> list[str]:
        """Return the keys with a prefix that have ever existed, in order."""
        start, end = bisect_left(self._keys, prefix), bisect_left(self._keys, prefix + "\uffff")
        return self._keys[start:end]

    def changes(self, after: int, through: int) -> list[Version]:
        start = bisect_right(self.log, after, key=_REVISION)
        return self.log[start : bisect_right(self.log, through, key=_REVISION)]


def show(version: Version) -> str:
    """Describe a version in a message."""
    text = f"{version.key} = {'nothing' if version.value is None else version.value}"
    return f"{text} (revision {version.revision})" if version.revision else text
