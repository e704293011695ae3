"""`clerk txn`: a transaction in three parts with an empty line between them, as in etcdctl.

What must hold, one compare a line; what is done if all of it holds; what is done if not. The last
two are lines as the command line takes them.
"""

import argparse
import itertools
import os
import re
import shlex
import sys
from collections.abc import Callable, Iterator
from operator import eq, gt, lt, ne
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from ...client.clerk import Clerk
from ...kv.client.op import Request, encode_key, in_space
from ...kv.client.op import txn as transaction
from ...kv.commands.transaction import (
    CREATE_REVISION,
    LEASE,
    MOD_REVISION,
    RELATIONS,
    VALUE,
    VERSION,
    Compare,
)
from ...kv.commands.validate import LIST_LENGTH_MAX
from .etcdctl import translate
from .operations import answer_of, perform, request_of, tell
from .output import DONE, NOT_APPLIED, USAGE, encode_json, fail, say

T = TypeVar("T")

FIELDS = {
    **dict.fromkeys(("value", "val"), VALUE),
    **dict.fromkeys(("version", "ver"), VERSION),
    **dict.fromkeys(("create", "create_revision", "c"), CREATE_REVISION),
    **dict.fromkeys(("mod", "mod_revision", "m"), MOD_REVISION),
    "lease": LEASE,
}
"""What is compared, by etcdctl's names and ours."""

SIGNS = {"=": eq, "!=": ne, "<": lt, ">": gt}

WORD = r"""("(?:[^"\\]|\\.)*"|'[^']*'|[^\s"'()]+)"""

COMPARE = re.compile(rf"(\w+)\s*\(\s*{WORD}\s*\)\s*(!=|=|<|>)\s*{WORD}")

TITLES = (
    'what must hold, such as value("colour") = "red"; an empty line ends it:',
    "what to do then, such as put colour blue:",
    "what to do otherwise:",
)

Lines = Iterator[tuple[int, str]]
"""With their numbers."""


class OperationLine(NamedTuple):
    """A line of the last two parts."""

    arguments: argparse.Namespace
    request: Request[Any]


def add_txn(parser: argparse.ArgumentParser) -> None:
    """Its arguments."""
    about = "three parts, with an empty line between them; default: the standard input"
    parser.add_argument("file", nargs="?", type=Path, metavar="FILE", help=about)
    about = "changes nothing: on a terminal it always asks for each part"
    parser.add_argument("-i", "--interactive", action="store_true", help=about)
    parser.set_defaults(run=txn)


def txn(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Do one transaction; print which part was done, and what each of its operations returned."""
    try:
        compares, then, otherwise = _parts(arguments)
    except EOFError:
        return fail("the transaction was not finished: nothing is done", NOT_APPLIED)
    wanted = transaction(compares, [at.request for at in then], [at.request for at in otherwise])
    succeeded, results = clerk.call(wanted)
    answers = [
        answer_of(*operation, result, clerk.revision)
        for operation, result in zip(then if succeeded else otherwise, results, strict=True)
    ]
    if arguments.json:
        found = {"succeeded": succeeded, "revision": clerk.revision}
        say(encode_json(found | {"results": [answer.found for answer in answers]}))
    else:
        say("SUCCESS" if succeeded else "FAILURE")
        for answer in answers:
            tell(answer)
    return DONE


def compare_of(line: str) -> Compare:
    """What must hold, as in etcdctl: value("colour") = "red"."""
    found = COMPARE.fullmatch(line)
    if found is None or found[1] not in FIELDS:
        raise ValueError(
            f'{line} is no compare such as value("colour") = "red" or version("colour") > 0'
        )
    what, sign = FIELDS[found[1]], SIGNS[found[3]]
    key, operand = (os.fsencode("".join(shlex.split(found[place]))) for place in (2, 4))
    if what != VALUE and not operand.isdigit():
        raise ValueError(f"{line} compares a number with something else")
    wanted = operand if what == VALUE else int(operand)
    return Compare(what, RELATIONS.index(sign), encode_key(key), key + b"\0", wanted)


def _parts(
    arguments: argparse.Namespace,
) -> tuple[list[Compare], list[OperationLine], list[OperationLine]]:
    """What the file says, or the standard input; a person is asked for each part."""

    def operation(line: str) -> OperationLine:
        words = shlex.split(line)
        given = argparse.Namespace(json=arguments.json, lines=True)
        found: argparse.Namespace = arguments.parse(words, given)
        if found.run is not perform:
            raise ValueError(f"{words[0]} cannot be a part of a transaction")
        if (found := translate(found)).operation == "count":
            raise ValueError("a count cannot be a part of a transaction")
        request = request_of(found)
        in_other = found.space is not None
        return OperationLine(found, in_space(found.space, request) if in_other else request)

    is_asking = arguments.file is None and sys.stdin.isatty()
    titles = TITLES if is_asking else ("", "", "")
    lines = _typed(is_asking=is_asking) if arguments.file is None else _written(arguments.file)
    compares = _part(lines, compare_of, titles[0])
    then, otherwise = (_part(lines, operation, title) for title in titles[1:])
    if arguments.file is not None or not (is_asking or arguments.lines):
        for number, line in lines:  # in the repl the next command may follow
            if line.strip():
                raise ValueError(f"line {number}: a transaction has three parts, this is a fourth")
    return compares, then, otherwise


def _part(lines: Lines, parse: Callable[[str], T], title: str) -> list[T]:
    """The lines up to an empty one; a person may correct a wrong one."""
    sys.stderr.write(title and title + "\n")
    found: list[T] = []
    for number, line in lines:
        if not line.strip():
            break
        if len(found) == LIST_LENGTH_MAX:
            raise ValueError(
                f"line {number}: a part of a transaction has up to {LIST_LENGTH_MAX} lines"
            )
        try:
            if not line.lstrip().startswith("#"):
                found.append(parse(line.strip()))
        except ValueError as error:
            if not title:
                raise ValueError(f"line {number}: {error}") from None
            fail(str(error), USAGE)
    return found


def _typed(*, is_asking: bool) -> Lines:
    """The standard input, with the editing that input() has; Ctrl-D ends nothing but a file."""
    for number in itertools.count(1):
        try:
            yield number, input()
        except EOFError:
            if is_asking:
                raise
            return


def _written(file: Path) -> Lines:
    with file.open(errors="surrogateescape") as lines:
        yield from enumerate(lines, 1)
