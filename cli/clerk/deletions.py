"""The option that confirms a deletion, and the command that undoes one."""

import os
import shlex
import sys

import click

from ...client import Compacted, CrossShard, KvorumError, op
from ...kv.clerk.op.values import key_range
from .ranges import KeyRange
from .session import CliSession

yes_option = click.option(
    "--yes", is_flag=True, help="Do not ask before deleting all keys of a space."
)


def undo_hint(session: CliSession, bounds: KeyRange, deleted: int, revision: int) -> str:
    """Say how to get back the keys that `revision` has deleted. Return "" without a terminal."""
    if not (deleted and sys.stderr.isatty()):
        return ""
    start, end = bounds
    before = revision - 1
    try:
        retained = session.connection.call(op.count(start=start, end=end, revision=before))
    except Compacted, CrossShard:
        return "no revision in the history has all of these keys: see `kvorum backup restore -h`"
    except KvorumError:  # the deletion has succeeded, so the command must not fail
        return ""
    if retained != deleted:  # the transaction has made other changes, too
        return ""
    cluster = list(map(_quote, session.arguments))
    keys = map(_quote, _select(bounds))
    # In a pipeline, both commands would prompt for a password at once, and one would show it.
    commands = [
        "undo=$(mktemp)",
        " ".join([f'clerk export --output "$undo" --rev {before}', *cluster, *keys]),
        " ".join(['clerk import --missing "$undo"', *cluster]),
        'rm "$undo"',
    ]
    return f"to undo this, until the history is compacted:\n  {' && '.join(commands)}"


def _select(bounds: KeyRange) -> list[str]:
    start, end = map(os.fsdecode, bounds)
    if bounds != key_range(os.fsencode(start)):
        return ["--start", start, "--end", end]
    return ["--", start] if start.startswith("-") else [start]


def _quote(word: str) -> str:
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + "".join(f"\\x{byte:02x}" for byte in os.fsencode(word)) + "'"
