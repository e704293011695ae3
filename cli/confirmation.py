"""Asks before a command destroys the keys of a whole space."""

import os
import sys

from ..client import Clerk, KvorumError, NoSuchSpace
from .commands import CommandError
from .output import ExitCode, format_count


def confirm_whole_space(clerk: Clerk, space: bytes, verb: str) -> None:
    """Ask on a terminal whether to `verb` all keys of a space, unless it has none.

    Raises:
        CommandError: The user has declined, or cannot be asked.
    """
    try:
        count = clerk.space(space).count()
    except NoSuchSpace:
        return
    except KvorumError as error:
        message = f"cannot count the keys: {error}. To {verb} all of them anyway, add --yes"
        raise CommandError(message, ExitCode.FAILED) from None
    if not count:
        return
    where = f"space {os.fsdecode(space)}" if space else "the default space"
    loss = f"everything in {where} ({format_count(count, 'key')})"
    if not sys.stdin.isatty():
        raise CommandError(f"this would {verb} {loss}: add --yes to confirm", ExitCode.INVALID)
    print(f"{verb.capitalize()} {loss}? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
        raise CommandError("nothing was changed", ExitCode.FAILED)
