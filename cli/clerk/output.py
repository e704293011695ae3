"""What `clerk` prints: a sentence for an error, JSON for programs, columns for people."""

import base64
import shutil
import sys
from collections.abc import Iterable, Sequence
from itertools import islice
from json import JSONEncoder
from typing import Any

from ...kv.client.op import Item

DONE, NOT_APPLIED, USAGE, UNKNOWN, MISSING = range(5)
"""Exit codes."""

INTERRUPTED = 130
"""That of Ctrl-C."""

ALIGNED_KEYS = 100
"""So many keys at a time decide how wide their column is."""

GAP = "  "

encode_json = JSONEncoder(ensure_ascii=False).encode


def say(line: str) -> None:
    """One line, at once."""
    say_bytes(line.encode(errors="surrogateescape") + b"\n")


def say_bytes(content: bytes) -> None:
    """Exactly these, at once."""
    sys.stdout.buffer.write(content)
    sys.stdout.buffer.flush()


def fail(sentence: str, code: int) -> int:
    """Complain in one line; gives the code to exit with."""
    sys.stderr.write(f"clerk: {sentence}\n")
    return code


def sentence_of(error: Exception) -> str:
    """What an error says to a person."""
    if isinstance(error, OSError):
        return f"{error.filename or 'output'}: {error.strerror}"
    return str(error)


def as_json(what: str, content: bytes | None) -> dict[str, Any]:
    """As text if it is text."""
    if content is None:
        return {what: None}
    try:
        return {what: content.decode()}
    except UnicodeDecodeError:
        return {f"{what}_base64": base64.b64encode(content).decode()}


def say_table(rows: Iterable[Sequence[object]]) -> None:
    """A line each, the titles first; columns with numbers are aligned to the right."""
    columns = [_aligned(column) for column in zip(*rows, strict=True)]
    for row in zip(*columns, strict=True):
        say(GAP.join(row).rstrip())


def say_row(*cells: bytes) -> None:
    """As much of them as fits on a line of the terminal."""
    columns = shutil.get_terminal_size().columns
    say(_cut(GAP.join(_printable(cell, columns) for cell in cells), columns))


def say_columns(items: Iterable[Item]) -> None:
    """Keys and the beginnings of their values, one line each, for the width of the terminal."""
    from rich.cells import cell_len  # noqa: PLC0415 - takes longer to import than most verbs run

    columns = shutil.get_terminal_size().columns
    width = 0
    remaining = iter(items)
    while some := list(islice(remaining, ALIGNED_KEYS)):
        keys = [_printable(item.key, columns) for item in some]
        width = max(width, *map(cell_len, keys))
        for key, item in zip(keys, some, strict=True):
            padding = " " * (min(width, columns // 2) - cell_len(key))
            say(_cut(key + padding + GAP + _printable(item.value, columns), columns))


def _aligned(column: Sequence[object]) -> list[str]:
    width = max(len(str(cell)) for cell in column)
    align = str.rjust if any(isinstance(cell, int) for cell in column) else str.ljust
    return [align(str(cell), width) for cell in column]


def _printable(content: bytes, columns: int) -> str:
    """As text on one line, as far as it can be seen; control characters would act on a terminal."""
    text = content[: 4 * (columns + 1)].decode(errors="backslashreplace")
    return "".join(
        sign if sign.isprintable() else sign.encode("unicode_escape").decode() for sign in text
    )


def _cut(line: str, columns: int) -> str:
    """What fits, with a mark if that is not all."""
    from rich.cells import cell_len, set_cell_size  # noqa: PLC0415 - as above

    line = line.rstrip()
    return line if cell_len(line) <= columns else set_cell_size(line, columns - 1) + "…"
