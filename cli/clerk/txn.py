"""`clerk txn`: reads a transaction in etcdctl's format, and runs it."""

import itertools
import os
import re
import shlex
import sys
from collections.abc import Callable, Iterator
from operator import eq, gt, lt, ne
from pathlib import Path

import click

from ...client import Compare, op
from ...kv.commands.validate import LIST_LENGTH_MAX
from ..commands import Command, CommandError, describe_error
from ..files import FILE, STANDARD_STREAM
from ..output import ExitCode, warn
from .output import encode_json, write_line
from .session import WRITE_EXIT_CODES, CliSession, Operation, pass_session

TARGETS = {
    **dict.fromkeys(("value", "val"), op.value),
    **dict.fromkeys(("version", "ver"), op.version),
    **dict.fromkeys(("create", "create_revision", "c"), op.create_revision),
    **dict.fromkeys(("mod", "mod_revision", "m"), op.mod_revision),
    "lease": op.lease,
}

OPERATORS = {"=": eq, "!=": ne, "<": lt, ">": gt}

WORD = r"""("(?:[^"\\]|\\.)*"|'[^']*'|[^\s"'()]+)"""
COMPARE = re.compile(rf"(\w+)\s*\(\s*{WORD}\s*\)\s*(!=|=|<|>)\s*{WORD}")

PROMPTS = (
    'compares, such as value("color") = "red" (end each section with an empty line):',
    "success requests, such as put color blue:",
    "failure requests:",
)

NumberedLines = Iterator[tuple[int, str]]


@click.command(
    cls=Command,
    examples=[
        r"""printf 'value("color") = "red"\n\nput color blue\n\nget color\n' | clerk txn""",
        "clerk txn transfer.txt",
    ],
    exit_codes=WRITE_EXIT_CODES | {ExitCode.OK: "One of the two branches ran."},
)
@click.argument("file", type=FILE, default="-")
@click.option(
    "-i",
    "--interactive",
    is_flag=True,
    expose_value=False,
    help="Accepted as in etcdctl. On a terminal, txn always prompts.",
)
@pass_session
def txn(session: CliSession, file: Path) -> None:
    """Run several requests in one transaction.

    FILE (default: standard input) has three sections, separated by empty lines: the compares, the
    requests to run if all compares hold, and the requests to run otherwise.

    A compare is value, version, create, mod or lease of a key, followed by =, !=, < or >. Requests
    are written as on the command line. The first line of the output is SUCCESS or FAILURE.
    """
    clerk = session.clerk
    try:
        compares, then, otherwise = _read_transaction(session, file)
    except EOFError:
        raise CommandError("the transaction was cancelled", ExitCode.FAILED) from None
    request = op.txn(compares, [one.request for one in then], [one.request for one in otherwise])
    revision, (succeeded, outcomes) = clerk.call(op.with_revision(request))
    results = [
        operation.render(outcome, revision)
        for operation, outcome in zip(then if succeeded else otherwise, outcomes, strict=True)
    ]
    if session.as_json:
        objects = [result.fields for result in results]
        write_line(encode_json({"succeeded": succeeded, "revision": revision, "results": objects}))
    else:
        write_line("SUCCESS" if succeeded else "FAILURE")
        for result in results:
            result.show(as_json=False)


def parse_compare(line: str) -> Compare:
    """Parse a compare such as `value("color") = "red"`, or raise ValueError."""
    match = COMPARE.fullmatch(line)
    if match is None or match[1] not in TARGETS:
        raise ValueError('expected a compare such as value("color") = "red" or version("a") > 0')
    target, operator = TARGETS[match[1]], OPERATORS[match[3]]
    key, operand = (os.fsencode("".join(shlex.split(match[group]))) for group in (2, 4))
    if target is not op.value and not operand.isdigit():
        raise ValueError(f"{match[1]} must be compared with a number, not {match[4]}")
    compare: Compare = operator(target(key), operand if target is op.value else int(operand))
    return compare


def _parse_request(session: CliSession, line: str) -> Operation:
    branch: list[Operation] = []
    words = shlex.split(line)
    try:
        session._replace(branch=branch).run_line(words)
    except click.exceptions.Exit:
        pass  # it printed its help
    except click.ClickException as error:
        raise ValueError(describe_error(error)) from None
    if not branch:
        raise ValueError("expected a request such as put color blue")
    return branch[0]


def _read_transaction(
    session: CliSession, file: Path
) -> tuple[list[Compare], list[Operation], list[Operation]]:
    is_stdin = file == STANDARD_STREAM
    is_interactive = is_stdin and sys.stdin.isatty()
    prompts = PROMPTS if is_interactive else ("", "", "")
    lines = _input_lines(is_interactive=is_interactive) if is_stdin else _file_lines(file)
    compares = _read_section(lines, parse_compare, prompts[0])
    then, otherwise = (
        _read_section(lines, lambda line: _parse_request(session, line), prompt)
        for prompt in prompts[1:]
    )
    if not (is_interactive or (is_stdin and session.is_nested)):  # a REPL's next command follows
        for number, line in lines:
            if line.strip():
                raise ValueError(
                    f"line {number}: a transaction has only three sections, separated by empty"
                    " lines: compares, requests on success, and requests on failure"
                )
    return compares, then, otherwise


def _read_section[T](lines: NumberedLines, parse: Callable[[str], T], prompt: str) -> list[T]:
    """Parse one section of a transaction, which ends at the next empty line.

    If `prompt` is set, the input is interactive, so an invalid line only prints a warning.
    """
    if prompt:
        print(prompt, file=sys.stderr)
    parsed: list[T] = []
    for number, line in lines:
        if not line.strip():
            break
        if line.lstrip().startswith("#"):
            continue
        if len(parsed) == LIST_LENGTH_MAX:
            raise ValueError(f"line {number}: a section can have at most {LIST_LENGTH_MAX} lines")
        try:
            parsed.append(parse(line.strip()))
        except ValueError as error:
            if not prompt:
                raise ValueError(f"line {number}: {error}") from None
            warn(str(error))
    return parsed


def _input_lines(*, is_interactive: bool) -> NumberedLines:
    for number in itertools.count(1):
        try:
            yield number, input()
        except EOFError:
            if is_interactive:  # Ctrl-D cancels, rather than running half a transaction
                raise
            return


def _file_lines(file: Path) -> NumberedLines:
    with file.open(errors="surrogateescape") as lines:
        yield from enumerate(lines, 1)
