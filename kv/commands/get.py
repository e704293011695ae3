"""Commands that read one key."""

from typing import NamedTuple

from ...messages.history import Record
from .command import Key, KeyReader, SpaceName, View


class Get(NamedTuple):
    """Return a key's value, or None if the key does not exist."""

    key: Key
    revision: int = 0  # 0 reads the current state
    space: SpaceName = None

    def apply(self, view: View) -> bytes | None:
        key, revision, space = self
        if not revision:
            return view.keys(space).get(key)
        record = _record_at(view.keys(space), key, revision)
        return record.value if record else None


class Lookup(NamedTuple):
    """Return a key's value and metadata, or None if the key does not exist."""

    key: Key
    revision: int = 0  # 0 reads the current state
    space: SpaceName = None

    def apply(self, view: View) -> Record | None:
        keys = view.keys(self.space)
        return _record_at(keys, self.key, self.revision) if self.revision else keys.record(self.key)


def _record_at(keys: KeyReader, key: bytes, revision: int) -> Record | None:
    return next((record for _, record in keys.scan(key, key + b"\0", revision)), None)
