"""Emulates a future version, which has one more feature level and one more command.

Run as a script, this is that version's `launcher.py`.
"""

import sys
from typing import NamedTuple

from kvorum.kv import commands
from kvorum.kv.commands.command import Key, SpaceName, Txn
from kvorum.kv.commands.spec import Kind, Scope, declare

NEWER = commands.FEATURE_LEVEL + 1
OPCODE = 120


class Reverse(NamedTuple):
    """Reverse the bytes of a key's value, and return the result."""

    key: Key
    space: SpaceName = None

    def apply(self, txn: Txn) -> bytes:
        keys = txn.keys(self.space)
        keys.put(self.key, value := (keys.get(self.key) or b"")[::-1])
        return value


def become_newer() -> None:
    """Change this process. It must not have imported anything else from Kvorum yet."""
    assert "kvorum.kv.commands.validate" not in sys.modules
    commands.FEATURE_LEVEL = NEWER
    declare(OPCODE, Kind.WRITE, Scope.KEY, adds_data=True, feature_level=NEWER)(Reverse)


if __name__ == "__main__":
    become_newer()
    from kvorum.launcher import main

    sys.exit(main())
