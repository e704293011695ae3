"""Output and exit codes, shared by the `kvorum` and `clerk` commands.

Results go to standard output, as text or as one JSON object. Warnings, errors and progress go to
standard error.
"""

import json
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import IntEnum

import click

from ..platforms.systemd import with_priority

JSON_FLAG = "kvorum.json"
"""The key in `click.Context.meta` that records whether --json was given."""


class ExitCode(IntEnum):
    """The exit code of a command."""

    OK = 0
    FAILED = 1  # the operation failed, or has not finished
    INVALID = 2  # invalid arguments, config or data; retrying will not help
    UNKNOWN = 3  # a write timed out, and may or may not have been applied
    NOT_FOUND = 4  # the key, lease or space does not exist
    INTERRUPTED = 130


def wants_json() -> bool:
    """Whether the running command was given --json."""
    return bool(click.get_current_context().meta.get(JSON_FLAG))


def print_json(value: object, *, stderr: bool = False) -> None:
    """Print a value as one line of JSON."""
    click.echo(json.dumps(value), err=stderr)


def report(message: str, *, done: bool = True, stderr: bool = False, **fields: object) -> None:
    """Print a command's result.

    Args:
        message: The result for people. With --json it becomes the `message` field.
        done: If false, exit with `ExitCode.FAILED` after printing.
        stderr: Print to standard error, because standard output carries data.
        **fields: Additional fields for --json.
    """
    if wants_json():
        print_json({"done": done, "message": message, **fields}, stderr=stderr)
    elif message:
        click.echo(message, err=stderr)
    if not done:
        raise click.exceptions.Exit(ExitCode.FAILED)


def warn(message: str) -> None:
    """Print a message to standard error, prefixed with the program's name."""
    program = click.get_current_context().find_root().info_name
    print(with_priority("warning", f"{program}: {message}"), file=sys.stderr)


def wait_reporter() -> Callable[[float], None]:
    """Return a function that warns of a wait of some seconds. Any thread may call it."""
    program = click.get_current_context().find_root().info_name

    def report_wait(seconds: float) -> None:
        message = f"waiting for the cluster: no request has completed for {seconds:.0f} s"
        with suppress(OSError):  # a closed log must not end the work
            print(f"{program}: {message}", file=sys.stderr)

    return report_wait


def format_bytes(size: int) -> str:
    """Return a size such as "512 B" or "1.5 MiB"."""
    exponent = min(max(size.bit_length() - 1, 0) // 10, 4)
    return f"{size / 1024**exponent:.1f} {' KMGT'[exponent]}iB" if exponent else f"{size} B"


def format_count(number: int, noun: str) -> str:
    """Return a text such as "1 key" or "1,000 keys"."""
    return f"1 {noun}" if number == 1 else f"{number:,} {noun}s"


def format_table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Lay out a plain-text table. Integers get thousands separators and are right-aligned."""
    columns = []
    for column in zip(header, *rows, strict=True):
        cells = [f"{cell:,}" if isinstance(cell, int) else str(cell) for cell in column]
        width = max(map(len, cells))
        is_numeric = any(isinstance(cell, int) for cell in column)
        columns.append([cell.rjust(width) if is_numeric else cell.ljust(width) for cell in cells])
    return "\n".join("  ".join(row).rstrip() for row in zip(*columns, strict=True))
