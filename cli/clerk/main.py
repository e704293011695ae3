"""Read and change the keys of a cluster, from a shell or, with `repl`, line by line.

Exit codes: 0 done; 1 not applied; 2 the command makes no sense; 3 unknown, whether it was applied;
4 the key has no value, or there is no such lease or space.
"""

from .. import interrupt as ctrl_c

ctrl_c.exit_on_interrupt()  # while the rest is loaded

import argparse
import getpass
import os
import sys
from collections.abc import Callable, Sequence
from io import TextIOWrapper
from pathlib import Path
from typing import Any, NoReturn

from ... import __version__
from ...client import Target
from ...client.clerk import Clerk
from ...client.errors import KvorumError, OutcomeUnknown, Unavailable
from ...client.target import TIMEOUT_S, LoginArgument, load_target, parse_endpoints, resolve_target
from ...config import ConfigError, find_config, seconds
from .help import (
    CHANGE,
    CLUSTER,
    FAMILIES,
    IN_FAMILIES,
    MANY,
    READ,
    about_operation,
    examples,
    group_of,
    names_of,
    overview,
)
from .leases import add_keep_alive, add_leases, add_ttl
from .operations import OPERATIONS, RANGES, add_operation, run_verb
from .output import DONE, INTERRUPTED, NOT_APPLIED, UNKNOWN, USAGE, fail, sentence_of
from .repl import repl
from .spaces import add_spaces
from .status import status
from .transfer import add_export, add_import
from .txn import add_txn
from .watch import add_watch

ctrl_c.raise_on_interrupt()


def main(argv: Sequence[str] | None = None) -> int:
    """Run a command line; returns the exit code."""
    if isinstance(sys.stdin, TextIOWrapper):
        sys.stdin.reconfigure(errors="surrogateescape")  # keys may be any bytes
    try:
        arguments = _parser().parse_args(argv)
        target = resolve_target(_servers(arguments), _login(arguments), arguments.public_key)
        with Clerk(target, timeout=seconds("--timeout", arguments.timeout)) as clerk:
            return run_verb(clerk, arguments)
    except Unavailable as error:
        return fail(str(error), NOT_APPLIED)
    except KvorumError as error:
        return fail(str(error), UNKNOWN if isinstance(error, OutcomeUnknown) else NOT_APPLIED)
    except (ConfigError, ValueError) as error:
        return fail(str(error), USAGE)
    except KeyboardInterrupt:
        ctrl_c.exit_on_interrupt()  # a second one, while Python ends
        return INTERRUPTED
    except BrokenPipeError:  # the reader has closed the pipe, as `head` does
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return DONE
    except OSError as error:
        return fail(sentence_of(error), NOT_APPLIED)


def _servers(arguments: argparse.Namespace) -> Target:
    if arguments.endpoints is not None:
        return Target(parse_endpoints(arguments.endpoints))
    return load_target(arguments.config or find_config())


def _login(arguments: argparse.Namespace) -> LoginArgument:
    """The user that was named; a password is never an argument, which others could read."""
    if arguments.login or not arguments.user:
        login: Path | None = arguments.login
        return login
    return arguments.user, _ask_password(f"password of {arguments.user}: ")


def _ask_password(prompt: str) -> str:
    try:
        return getpass.getpass(prompt)
    except EOFError:
        raise ConfigError("no password was given") from None


class VerbParser(argparse.ArgumentParser):
    """Raises what is wrong with a command as one sentence."""

    def __init__(self, **options: Any) -> None:  # noqa: ANN401 - as argparse takes them
        raw = argparse.RawDescriptionHelpFormatter
        super().__init__(formatter_class=raw, allow_abbrev=False, **options)

    def error(self, message: str) -> NoReturn:
        """Not with the usage, which hides the sentence."""
        sentence = message.partition(" (choose from")[0]
        sentence = sentence.replace("argument VERB: invalid choice:", "there is no verb")
        raise ValueError(f"{sentence}; see `{self.prog} --help`")


def _parser() -> argparse.ArgumentParser:
    about, _, codes = (__doc__ or "").partition("\n\n")
    parser = VerbParser(prog="clerk", usage="clerk [OPTION ...] VERB ...", epilog=codes)
    parser.set_defaults(config=None, endpoints=None, timeout=TIMEOUT_S)
    parser.set_defaults(user=None, login=None, public_key=None, space=None, json=False, lines=False)
    parser.add_argument("--version", action="version", version=f"kvorum {__version__}")
    hidden = argparse.SUPPRESS  # the description lists them, by group
    verbs = parser.add_subparsers(required=True, prog="clerk", metavar="VERB", help=hidden)
    families = {"": verbs}
    listed: list[tuple[str, str, str]] = []
    parsers = [parser]

    def verb(group: str, name: str, text: str) -> VerbParser:
        family, _, last = name.rpartition(" ")
        if not family:
            listed.append((group, name, text))
        named: dict[str, Any] = {"aliases": names_of(last), "help": text, "description": text}
        parsers.append(families[family].add_parser(last, epilog=examples(family or name), **named))
        return parsers[-1]

    for family, (group, text) in FAMILIES.items():
        made = verb(group, family, text)
        families[family] = made.add_subparsers(required=True, prog=made.prog, metavar="VERB")
    for name in OPERATIONS | RANGES:
        spoken = IN_FAMILIES.get(name, name)
        add_operation(verb(group_of(name), spoken, about_operation(name)), name)
    add_watch(verb(READ, "watch", "Print each change of a range, or run a command for it."))
    add_keep_alive(verb(CHANGE, "lease keep-alive", "Renew a lease until Ctrl-C."))
    add_ttl(verb(CHANGE, "lease ttl", "Print how much time a lease has left."))
    add_leases(verb(CHANGE, "lease list", "Print the numbers of all leases."))
    add_spaces(verb(CLUSTER, "space list", "Print the names of all spaces, and their limits."))
    add_txn(verb(MANY, "txn", "Change keys all at once, if others are as expected."))
    add_export(verb(MANY, "export", "Write keys and values as JSON lines."))
    add_import(verb(MANY, "import", "Put the keys and values of an export."))
    verb(CLUSTER, "status", "Show how each node is.").set_defaults(run=status)
    verb(CLUSTER, "repl", "Take one command a line.").set_defaults(run=repl)
    for takes_options in parsers:
        _add_options(takes_options.add_argument_group("for every verb").add_argument)
    parser.description = f"{about}\n\n{overview(listed)}"
    names = [spoken for _, name, _ in listed for spoken in (name, *names_of(name))]
    parser.set_defaults(parse=parser.parse_args, verbs=names)
    return parser


def _add_options(add: Callable[..., argparse.Action]) -> None:
    """Options that may stand before or after the verb: what is not given there has no default."""
    hidden = argparse.SUPPRESS
    about = "the cluster; default: config.yaml in this directory"
    add("--config", type=Path, metavar="FILE", default=hidden, help=about)
    about = "some of its nodes, instead of a config"
    add("--endpoints", metavar="HOST:PORT,...", default=hidden, help=about)
    about = f"how many seconds a call may take; default: {TIMEOUT_S:g}"
    add("--timeout", type=float, metavar="S", default=hidden, help=about)
    about = "be that user, and ask for its password"
    add("--user", metavar="NAME", default=hidden, help=about)
    about = "be the user of that key, which `kvorum user add --key` has written"
    add("--login", type=Path, metavar="FILE", default=hidden, help=about)
    about = "of the cluster, if nothing else here tells it: `kvorum key show` prints it"
    add("--public-key", metavar="HEX", default=hidden, help=about)
    about = "the keys of that space, which `clerk space create` has made"
    add("--space", type=os.fsencode, metavar="NAME", default=hidden, help=about)
    add("--json", action="store_true", default=hidden, help="answer as JSON")


if __name__ == "__main__":
    sys.exit(main())
