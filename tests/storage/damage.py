"""Writes a node's data, and damages its rows."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from kvorum.storage.directory import open_node
from kvorum.storage.log import LogStore
from kvorum.storage.state import StateStore
from tests.storage.fakes import HARD_STATE, IDENTITY, commands, fill, position
from tests.storage.pages import PAGE_BYTES

VALUES = {b"key%04d" % number: b"%d" % number * 5 for number in range(600 * PAGE_BYTES // 4_096)}


def alter(state: StateStore, prefix: bytes, change: Callable[[bytes], bytes | None]) -> None:
    """Change or delete the first stored row with this prefix, and drop all caches."""
    with state.disk.environment.begin(write=True, db=state.slots[0][0]) as txn:
        cursor = txn.cursor()
        assert cursor.set_range(prefix)
        key, value = cursor.item()
        assert key.startswith(prefix)
        changed = change(value)
        assert txn.delete(key) if changed is None else txn.put(key, changed)
    state.adopt()


def write_node(path: Path) -> None:
    with closing(open_node(path, IDENTITY)) as node:
        log = LogStore(node.log)
        log.write(0, HARD_STATE, position(0, 0), 1, commands(1, *[b"entry"] * 7))
        with closing(StateStore(node.state)) as state:
            fill(state, 1, VALUES)
