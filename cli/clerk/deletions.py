"""Asks before a whole space is deleted, and says how to undo the deletion of a range."""

import os
import shlex
import sys

import click

from ...client import Compacted, CrossShard, KvorumError, NoSuchSpace, op
from ...kv.clerk.op.values import key_range
from ..commands import CommandError
from ..output import ExitCode
from .output import format_key_count
from .ranges import KeyRange
from .session import CliSession

yes_option = click.option(
    "--yes", is_flag=True, help="Do not ask before deleting all keys of a space."
)


def confirm_deleting_all(session: CliSession, space: bytes) -> None:
    """Ask on a terminal whether to delete all keys of a space, unless it has none.

    Raises:
        CommandError: The user has declined, or cannot be asked.
    """
    try:
        count = session.connection.space(space).count()
    except NoSuchSpace:
        return  # the deletion reports it
    except KvorumError as error:
        message = f"cannot count the keys: {error}. To delete all of them anyway, add --yes"
        raise CommandError(message, ExitCode.FAILED) from None
    if not count:
        return
    where = f"space {os.fsdecode(space)}" if space else "the default space"
    loss = f"everything in {where} ({format_key_count(count)})"
    if not sys.stdin.isatty():
        raise CommandError(f"this would delete {loss}: add --yes to confirm", ExitCode.INVALID)
    print(f"Delete {loss}? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
        raise CommandError("nothing was deleted", ExitCode.FAILED)


def undo_hint(session: CliSession, bounds: KeyRange, deleted: int, revision: int) -> str:
    """Say how to get back the keys that `revision` has deleted. Return "" without a terminal."""
    if not (deleted and sys.stderr.isatty()):
        return ""
    start, end = bounds
    before = revision - 1
    try:
        retained = session.connection.call(op.count(start=start, end=end, revision=before))
    except (Compacted, CrossShard):
        return "no revision in the history has all of these keys: see `kvorum backup restore -h`"
    except KvorumError:  # the deletion has succeeded, so the command must not fail
        return ""
    if retained != deleted:  # the transaction has made other changes, too
        return ""
    export = ["clerk", "export", "--rev", str(before), *session.arguments, *_select(bounds)]
    load = ["clerk", "import", "--missing", *session.arguments]
    pipeline = " | ".join(" ".join(map(_quote, words)) for words in (export, load))
    return f"to undo this, until the history is compacted:\n  {pipeline}"


def _select(bounds: KeyRange) -> list[str]:
    start, end = map(os.fsdecode, bounds)
    if bounds != key_range(os.fsencode(start)):
        return ["--start", start, "--end", end]
    return ["--", start] if start.startswith("-") else [start]


def _quote(word: str) -> str:
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + "".join(f"\\x{byte:02x}" for byte in os.fsencode(word)) + "'"
