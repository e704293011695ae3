"""The arguments of etcdctl's `get` and `del`, and which of a clerk's operations they ask for."""

import argparse
import os

from ...kv.client.op import encode_key

RANGED = {"get": "scan", "delete": "delete_range"}
"""The operation that each verb becomes when it gets a range."""

SPELLINGS = {
    "create": "create_revision",
    "modify": "mod_revision",
    "l": "linearizable",
    "s": "stale",
}
"""Our words for etcdctl's choices."""

FILTERS = ("min_create_revision", "max_create_revision", "min_mod_revision", "max_mod_revision")

OF_SCANS = ("keys_only", "count_only", *FILTERS)
"""With any of these options, `get KEY` reads the range that has only this key."""


def choice_of(word: str) -> str:
    """Our spelling of a choice."""
    return SPELLINGS.get(word.lower(), word.lower())


def make_optional(word: argparse.Action) -> None:
    """Make the last positional optional; with nargs="?", argparse refuses it after an option."""
    word.required, word.metavar = False, f"[{word.metavar}]"


def add_range(parser: argparse.ArgumentParser, name: str) -> None:
    """The three ways to name a range that begins at KEY, and what `get` prints of it."""
    add = parser.add_argument
    about = "all keys from KEY up to END, without END"
    make_optional(add("range_end", metavar="END", type=os.fsencode, help=about))
    add("--prefix", dest="is_prefix", action="store_true", help="all keys that begin with KEY")
    add("--from-key", action="store_true", help="all keys from KEY on")
    if name == "get":
        add("--order", type=choice_of, choices=("ascend", "descend"), help="descend is --reverse")
        add("--count-only", action="store_true", help="only the number of keys")
        add("--print-value-only", action="store_true", help="without their keys")


def translate(arguments: argparse.Namespace) -> argparse.Namespace:
    """A `get` or `del` of a range becomes a `scan`, `count` or `delete_range`; others stay."""
    keys = _range_of(arguments) if arguments.operation in RANGED else None
    if keys is None:
        return arguments
    found = argparse.Namespace(**vars(arguments) | keys)
    found.operation = RANGED[arguments.operation]
    if arguments.operation == "get":
        found.limit = found.limit or None  # in etcdctl 0 is no limit
        found.reverse |= found.order == "descend"
        if found.count_only:
            found.operation = "count"
    return found


def _range_of(arguments: argparse.Namespace) -> dict[str, bytes] | None:
    key = arguments.key
    if bool(arguments.range_end) + arguments.is_prefix + arguments.from_key > 1:
        raise ValueError("a range has END, --prefix or --from-key, and only one of them")
    if arguments.is_prefix:
        return {"prefix": key}
    if arguments.from_key:
        return {"start": key or b"\0"}
    if (
        arguments.range_end
    ):  # an empty KEY is refused: it may be a variable that a script has not set
        return {"start": encode_key(key), "end": arguments.range_end}
    if any(getattr(arguments, option, None) for option in OF_SCANS):
        return {"start": encode_key(key), "end": key + b"\0"}
    return None
