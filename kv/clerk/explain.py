"""Describes the keys of a rejected request, for error messages."""

from collections.abc import Callable, Iterable

from ...messages.history import KeyRange
from ...messages.regions import Sharding
from ..commands import encode
from ..commands.command import Command
from ..commands.sequences import MoveFirst
from ..commands.spans import spans_of
from ..commands.watch import Changes

KEY_SHOWN_BYTES_MAX = 64
RANGES_SHOWN_MAX = 20

CLERK_BUG = "the clerk's thread hit a bug; please report it, with this process's log"
"""Replaces the message of `ErrorCode.INTERNAL`, which blames a node."""

REVISION_ADVICE = "read without revisions, or limit the request to one shard key"

SpaceRange = tuple[bytes, KeyRange]


def ranges_of(command: Command) -> list[SpaceRange]:
    """Return the distinct `(space, key range)` pairs that a validated command touches."""
    spans = spans_of(encode(command))
    return list(dict.fromkeys((span.space, span.keys) for span in spans if span.space is not None))


def show_key(key: bytes) -> str:
    """Return a key's repr, abbreviated if the key is long."""
    return repr(key[:KEY_SHOWN_BYTES_MAX]) + ("..." if len(key) > KEY_SHOWN_BYTES_MAX else "")


def show_ranges(ranges: list[SpaceRange]) -> str:
    """Return a list such as "key b'a', all keys in space 'jobs'"."""
    shown = [_show_range(keys) + _in_space(space) for space, keys in ranges[:RANGES_SHOWN_MAX]]
    omitted = len(ranges) - len(shown)
    return ", ".join(shown) + (f" and {omitted} more" if omitted else "")


def show_crossing(
    ranges: Iterable[SpaceRange], sharding_of: Callable[[bytes], Sharding | None]
) -> str:
    """Name the shard keys or spaces that make a request cross shards."""
    shards: dict[tuple[bytes, bytes], str] = {}
    for space, keys in ranges:
        sharding = sharding_of(space)
        if sharding is None or not sharding.splittable:
            shards.setdefault((space, b""), _show_range(keys))
        elif sharding.is_one_shard(keys):
            key = sharding.shard_key(keys[0])
            shards[space, key] = f"shard key {show_key(key)}"
        else:
            return f"the request covers {_show_range(keys)}, which can have several shard keys"
    by_space = {space: text for (space, _), text in reversed(shards.items())}
    names = list(shards.values())[:2]
    if len(by_space) > 1:
        names = [
            text + (_in_space(space) or " in the default space")
            for space, text in sorted(by_space.items())
        ]
    return f"the request uses {' and '.join(names)}"


def cross_shard_advice(command: Command) -> str:
    """Return what to do instead of a command that crosses shards."""
    if isinstance(command, Changes):
        return "resume the watch from a cursor instead of a revision, or watch one shard key"
    if isinstance(command, MoveFirst):
        return "a key can be moved only within its shard key"
    return REVISION_ADVICE


def _show_range(keys: KeyRange) -> str:
    start, end = keys
    if end == start + b"\0":
        return f"key {show_key(start)}"
    if end:
        return f"range [{show_key(start)}, {show_key(end)})"
    return f"all keys from {show_key(start)}" if start else "all keys"


def _in_space(space: bytes) -> str:
    return f" in space {space.decode(errors='replace')!r}" if space else ""
