"""`clerk repl`: reads one command a line, with a prompt on a terminal."""

import argparse
import os
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress

from ...client.clerk import Clerk
from ...client.errors import KvorumError
from .operations import run_verb
from .output import DONE, NOT_APPLIED, fail, say, sentence_of

COMPLETIONS = 100
"""So many keys are offered at most."""

COMPLETION_S = 0.5

GREETING = "Tab completes, help lists what there is, quit or Ctrl-D leaves."


def repl(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """One command a line, until `quit` or the end; Tab completes verbs and keys."""
    _complete(clerk, arguments.verbs)
    is_terminal = sys.stdin.isatty()
    if is_terminal:
        say(GREETING)
    while True:
        try:
            line = input("clerk> " if is_terminal else "")
            if line.strip() in {"quit", "exit"}:
                return DONE
            _do(clerk, line, arguments)
        except EOFError:
            if is_terminal:
                say("")  # so that the shell's prompt begins on a new line
            return DONE
        except KeyboardInterrupt:  # at a prompt it cancels the line, not the session
            if not is_terminal:
                raise
            say("")


def _do(clerk: Clerk, line: str, arguments: argparse.Namespace) -> None:
    """Run one line as the shell would; an error is printed, and the session goes on."""
    try:
        words = shlex.split(line, comments=True)
        if not words:
            return
        if words == ["help"]:
            words = ["--help"]
        found = arguments.parse(words, argparse.Namespace(json=arguments.json, lines=True))
        if found.run is not repl:
            run_verb(clerk, found)
    except SystemExit:
        return  # the parser has said what is wrong
    except BrokenPipeError:
        raise
    except (KvorumError, ValueError, OSError) as error:
        fail(sentence_of(error), NOT_APPLIED)


def _complete(clerk: Clerk, verbs: Sequence[str]) -> None:
    """Let Tab complete words, if this Python has readline."""
    with suppress(ImportError):
        import readline  # noqa: PLC0415 - importing it changes the terminal

        readline.set_completer(_completer(clerk, verbs, readline.get_begidx))
        readline.set_completer_delims(" ")
        readline.parse_and_bind("tab: complete")


def _completer(
    clerk: Clerk, verbs: Sequence[str], begins: Callable[[], int]
) -> Callable[[str, int], str | None]:
    """The function that readline calls for completions: verbs first, then keys of the cluster."""
    found: list[str] = []

    def complete(text: str, state: int) -> str | None:
        if state == 0:
            found[:] = [word for word in (*verbs, "help", "quit") if word.startswith(text)]
            if begins():
                found[:] = _keys(clerk, text)
        return found[state] + " " if state < len(found) else None

    return complete


def _keys(clerk: Clerk, prefix: str) -> list[str]:
    """Some keys that begin so; none, if the cluster does not answer at once."""
    with suppress(KvorumError):
        some = clerk.scan(prefix, limit=COMPLETIONS, keys_only=True, timeout=COMPLETION_S)
        return [shlex.quote(os.fsdecode(item.key)) for item in some]
    return []
