"""`clerk repl`: runs one command per line on a single connection."""

import os
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress

import click

from ...client import Clerk, KvorumError
from ...platforms.signals import Terminated
from ..commands import Command, CommandError, describe_error
from ..output import ExitCode, warn
from .output import write_line
from .session import CliSession, pass_session

COMPLETIONS_MAX = 100
COMPLETION_TIMEOUT_S = 0.5

GREETING = "Type help for a list of commands, Tab to complete, and quit or Ctrl-D to exit."


@click.command(cls=Command, examples=["clerk repl", "clerk repl < commands.txt"])
@pass_session
def repl(session: CliSession) -> None:
    """Run commands interactively, one per line.

    A failed command prints its error, and the REPL continues. If the input is not a terminal, the
    exit code is that of the first command that failed.
    """
    if session.is_nested:
        raise ValueError("repl cannot be used in a REPL or a transaction")
    commands = _load_all_commands()
    is_terminal = sys.stdin.isatty()
    if is_terminal:
        _enable_completion(session.clerk, commands)
        write_line(GREETING)
    first_failure: int = ExitCode.OK
    while True:
        try:
            line = input("clerk> " if is_terminal else "")
            if line.strip() in {"quit", "exit"}:
                break
            code = _run_line(session, line)
            first_failure = first_failure or code
        except EOFError:
            if is_terminal:
                write_line("")  # so that the shell's prompt starts on a new line
            break
        except KeyboardInterrupt as interrupt:  # on a terminal, Ctrl-C cancels only the line
            if not is_terminal or isinstance(interrupt, Terminated):
                raise
            write_line("")
    if not is_terminal:
        raise click.exceptions.Exit(first_failure)


def _load_all_commands() -> list[str]:
    """Load the commands now, because the package may be upgraded later. Return their names."""
    root = click.get_current_context().find_root()
    assert isinstance(root.command, click.Group)
    names = root.command.list_commands(root)
    for name in names:
        root.command.get_command(root, name)
    return names


def _run_line(session: CliSession, line: str) -> int:
    """Run one command, print its result or error, and return its exit code."""
    try:
        words = shlex.split(line, comments=True)
        if words:
            session.run_line([*words[1:], "--help"] if words[0] == "help" else words)
    except click.exceptions.Exit as request:  # the command has printed its result
        return request.exit_code
    except BrokenPipeError:
        raise
    except (click.ClickException, ValueError, OSError) as error:
        warn(describe_error(error))
        return error.code if isinstance(error, CommandError) else ExitCode.INVALID
    return ExitCode.OK


def _enable_completion(clerk: Clerk, commands: Sequence[str]) -> None:
    with suppress(ImportError):
        import readline  # noqa: PLC0415 - importing it changes the terminal's settings

        readline.set_completer(_completer(clerk, commands, readline.get_begidx))
        readline.set_completer_delims(" ")
        is_libedit = "libedit" in (readline.__doc__ or "")
        readline.parse_and_bind("bind ^I rl_complete" if is_libedit else "tab: complete")


def _completer(
    clerk: Clerk, commands: Sequence[str], word_offset: Callable[[], int]
) -> Callable[[str, int], str | None]:
    """Build a readline completer: commands for the first word, and keys for the others."""
    matches: list[str] = []

    def complete(text: str, state: int) -> str | None:
        if state == 0 and word_offset():
            matches[:] = _matching_keys(clerk, text)
        elif state == 0:
            matches[:] = [word for word in (*commands, "help", "quit") if word.startswith(text)]
        return matches[state] + " " if state < len(matches) else None

    return complete


def _matching_keys(clerk: Clerk, prefix: str) -> list[str]:
    with suppress(KvorumError):
        items = clerk.scan(
            prefix, limit=COMPLETIONS_MAX, keys_only=True, timeout=COMPLETION_TIMEOUT_S
        )
        return [shlex.quote(os.fsdecode(item.key)) for item in items]
    return []
