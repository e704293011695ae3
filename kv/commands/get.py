"""Commands that read one key."""

from typing import NamedTuple

from ...messages.history import Record
from .command import Key, SpaceName, View
from .spec import Kind, Scope, declare


@declare(
    20,
    Kind.READ,
    Scope.KEY,
    reads_live_state=False,
    on_full_disk=True,
    reads_history=True,
    is_deferrable=True,
)
class Get(NamedTuple):
    """Return a key's value, or None if the key does not exist."""

    key: Key
    revision: int = 0  # 0 reads the current state
    offset: int = 0  # also include this many changes of the next revision
    space: SpaceName = None

    def apply(self, view: View) -> bytes | None:
        key, revision, offset, space = self
        if not revision:
            return view.keys(space).get(key)
        record = view.keys(space).record(key, revision, offset)
        return record.value if record else None


@declare(
    21,
    Kind.READ,
    Scope.KEY,
    reads_live_state=False,
    on_full_disk=True,
    reads_history=True,
    is_deferrable=True,
    decode_result=Record._make,
)
class Lookup(NamedTuple):
    """Return a key's value and metadata, or None if the key does not exist."""

    key: Key
    revision: int = 0  # 0 reads the current state
    offset: int = 0  # also include this many changes of the next revision
    space: SpaceName = None

    def apply(self, view: View) -> Record | None:
        return view.keys(self.space).record(self.key, self.revision, self.offset)
