"""Formats keys and values: raw bytes for pipes, JSON for programs, and columns for terminals."""

import base64
import os
import shutil
import sys
from collections.abc import Iterable
from datetime import datetime
from itertools import batched
from json import JSONEncoder
from typing import Any, NamedTuple

lazy from rich.cells import cell_len, set_cell_size

from ...client import Item
from ..output import ExitCode, warn

ALIGNMENT_BATCH = 100
"""The number of keys that are read ahead to choose the width of the key column."""

GAP = "  "

encode_json = JSONEncoder(ensure_ascii=False).encode


class Result(NamedTuple):
    """The outcome of a command, as both JSON fields and plain text."""

    fields: dict[str, Any]
    text: bytes = b""
    warning: str = ""  # accompanies `text`, on standard error
    exit_code: ExitCode = ExitCode.OK
    hint: str = ""  # on standard error, also with JSON

    def show(self, *, as_json: bool) -> None:
        """Print the result."""
        if as_json:
            write_line(encode_json(self.fields))
        else:
            write(self.text)
            if self.warning:
                warn(self.warning)
        if self.hint:
            warn(self.hint)


def local_time(moment: datetime) -> str:
    """Return a date and time in this machine's time zone, with the zone's name."""
    return f"{moment.astimezone():%Y-%m-%d %H:%M:%S %Z}"


def missing_key(key: bytes, fields: dict[str, Any]) -> Result:
    """Build a command's result for a missing key: an error message and exit code `NOT_FOUND`."""
    return Result(fields, b"", f"key {os.fsdecode(key)} does not exist", ExitCode.NOT_FOUND)


def write(data: bytes) -> None:
    """Write bytes to standard output, and flush it."""
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def write_line(line: str) -> None:
    """Write a line to standard output, and flush it."""
    write(line.encode(errors="surrogateescape") + b"\n")


def value_text(value: bytes, *, is_nested: bool) -> bytes:
    """Return the bytes to print for a value.

    A newline is appended if stdout is a terminal, or if the command runs inside a REPL or a
    transaction (`is_nested`). Otherwise a pipe or a file receives the exact bytes.
    """
    return value + b"\n" if is_nested or sys.stdout.isatty() else value


def json_field(name: str, data: bytes | None) -> dict[str, Any]:
    """Return `{name: text}`, or `{name_base64: ...}` if the data is not valid UTF-8."""
    if data is None:
        return {name: None}
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data).decode()}


def item_fields(item: Item, *, keys_only: bool = False) -> dict[str, Any]:
    """Return a key, its value, revisions and lease as a dict for --json output."""
    return {
        **json_field("key", item.key),
        **({} if keys_only else json_field("value", item.value)),
        "version": item.version,
        "create_revision": item.create_revision,
        "mod_revision": item.mod_revision,
        **({"lease": item.lease} if item.lease else {}),
    }


def write_row(*cells: bytes) -> None:
    """Print one table row. In a terminal it is truncated to fit; elsewhere it is tab-separated."""
    if not sys.stdout.isatty():
        write(b"\t".join(cells) + b"\n")
        return
    columns = shutil.get_terminal_size().columns
    write_line(_truncate(GAP.join(_escape(cell, columns) for cell in cells), columns))


def write_columns(items: Iterable[Item]) -> None:
    """Write keys and values in two columns, truncated to fit the terminal."""
    columns = shutil.get_terminal_size().columns
    width = 0
    for batch in batched(items, ALIGNMENT_BATCH, strict=False):
        keys = [_escape(item.key, columns) for item in batch]
        width = max(width, *map(cell_len, keys))
        for key, item in zip(keys, batch, strict=True):
            padding = " " * (min(width, columns // 2) - cell_len(key))
            write_line(_truncate(key + padding + GAP + _escape(item.value, columns), columns))


def _escape(data: bytes, columns: int) -> str:
    """Convert bytes to text that is safe to print, by escaping control characters.

    Only enough bytes to fill `columns` terminal columns are converted.
    """
    text = data[: 4 * (columns + 1)].decode(errors="backslashreplace")
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )


def _truncate(line: str, columns: int) -> str:
    line = line.rstrip()
    return line if cell_len(line) <= columns else set_cell_size(line, columns - 1) + "…"
