"""`clerk export` and `clerk import`: keys and values as JSON lines, one object a line.

An export is of one revision. An import puts key by key, so it may end early and be done again.
"""

import argparse
import base64
import json
import os
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from threading import Thread
from typing import TYPE_CHECKING, BinaryIO, NamedTuple

from ...client.clerk import Clerk
from ...client.errors import KvorumError
from ...kv.client import op
from ...kv.client.op import Item, Paginator, encode_key
from ...messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT
from ..files import atomic_output
from .operations import add_arguments, count, given_to
from .output import DONE, as_json, encode_json, fail, say

if TYPE_CHECKING:
    from rich.progress import Progress

LINE_BYTES_MAX = 6 * (KEY_BYTES_LIMIT + VALUE_BYTES_LIMIT) + 1_024
"""JSON may take six characters for a byte."""

CHUNK_KEYS, CHUNK_BYTES = 5_000, 4 * 1024 * 1024
"""An import has so much on its way to the cluster at a time."""

PROGRESS_KEYS = 1_000
"""The bar moves after so many."""

UNUSED = {"reverse", "keys_only", "limit"}
"""What a scan takes and an export does not."""


class Chunk(NamedTuple):
    """Some lines of a file."""

    pairs: list[tuple[bytes, bytes]]
    end: int  # where they end in the file


def add_export(parser: argparse.ArgumentParser) -> None:
    """The arguments of a scan, and a file."""
    add_arguments(parser.add_argument, Paginator, UNUSED)
    about = "a file, which is replaced when the export is complete; default: standard output"
    parser.add_argument("--output", "-o", type=Path, metavar="FILE", help=about)
    parser.set_defaults(run=export_keys)


def add_import(parser: argparse.ArgumentParser) -> None:
    """Its arguments."""
    about = "lines as export writes them; default: standard input"
    parser.add_argument("file", nargs="?", type=Path, metavar="FILE", help=about)
    parser.set_defaults(run=import_keys)


def export_keys(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Write a range, as it is at one revision."""
    began, keys = time.monotonic(), 0
    is_shown = arguments.output is None and sys.stdout.isatty()
    with atomic_output(arguments.output) as output, progress_bar(is_hidden=is_shown) as bar:
        task = bar.add_task("", total=None, keys=0)

        def find_total() -> None:
            with suppress(KvorumError):  # the bar does without
                bar.update(task, total=clerk.count(**given_to(count, arguments)))

        if not bar.disable:  # beside the export, since it takes a while for a million keys
            Thread(target=find_total, daemon=True).start()
        items = clerk.scan(**given_to(Paginator, arguments))
        while some := list(islice(items, PROGRESS_KEYS)):
            output.writelines(map(_line, some))
            keys += len(some)
            bar.update(task, completed=keys, keys=keys)
    is_json = arguments.json and arguments.output is not None
    return _conclude("exported", keys, time.monotonic() - began, is_json=is_json)


def import_keys(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Put all that a file has; if it ends early, what was put stays."""
    began, keys = time.monotonic(), 0
    try:
        with _read(arguments.file) as file, progress_bar() as bar, clerk.pipeline() as pipeline:
            task = bar.add_task("", total=_size(file), keys=0)
            for pairs, end in _chunks(file):
                for key, value in pairs:
                    pipeline.submit(op.put(key, value))
                pipeline.wait()
                keys += len(pairs)
                bar.update(task, completed=end, keys=keys)
    except BaseException:
        fail(f"at least {keys:,} of the keys are imported; to import all again does no harm", DONE)
        raise
    return _conclude("imported", keys, time.monotonic() - began, is_json=arguments.json)


def _conclude(what: str, keys: int, seconds: float, *, is_json: bool) -> int:
    """Tell how many and how long, where no data goes."""
    if is_json:
        say(encode_json({"keys": keys, "seconds": round(seconds, 3)}))
    else:
        sys.stderr.write(f"{what} {keys:,} key{'s' * (keys != 1)} in {seconds:,.1f} s\n")
    return DONE


def _line(item: Item) -> bytes:
    found = as_json("key", item.key) | as_json("value", item.value)
    return encode_json(found).encode() + b"\n"


def _chunks(file: BinaryIO) -> Iterator[Chunk]:
    """The lines of a file; ValueError for a broken one, after all lines before it."""
    pairs: list[tuple[bytes, bytes]] = []
    begin = end = 0
    for number, line in enumerate(iter(lambda: file.readline(LINE_BYTES_MAX), b""), 1):
        try:
            if line.strip():
                pairs.append(_pair(line))
        except (ValueError, RecursionError) as error:
            yield Chunk(pairs, end)
            raise ValueError(f"line {number}: {error}") from None
        end += len(line)
        if len(pairs) == CHUNK_KEYS or end - begin > CHUNK_BYTES:
            yield Chunk(pairs, end)
            pairs, begin = [], end
    yield Chunk(pairs, end)


def _pair(line: bytes) -> tuple[bytes, bytes]:
    """The key and the value of a line."""
    if len(line) == LINE_BYTES_MAX:
        raise ValueError("it is longer than any key and value")
    try:
        found = json.loads(line)
    except json.JSONDecodeError as error:
        raise ValueError(f"it is no JSON: {error.msg} at character {error.colno}") from None
    return encode_key(_content(found, "key")), _content(found, "value")


def _content(found: object, what: str) -> bytes:
    """As as_json() wrote it."""
    if isinstance(found, dict):
        if isinstance(text := found.get(what), str):
            return text.encode()
        if isinstance(encoded := found.get(f"{what}_base64"), str):
            return base64.b64decode(encoded, validate=True)
    raise ValueError(f"it has no {what}")


@contextmanager
def _read(file: Path | None) -> Iterator[BinaryIO]:
    if file is not None:
        with file.open("rb") as opened:
            yield opened
        return
    if sys.stdin.isatty():
        sys.stderr.write("type JSON lines; Ctrl-D ends them\n")
    yield sys.stdin.buffer


def _size(file: BinaryIO) -> int | None:
    """How long it is; None for a pipe."""
    with suppress(OSError):  # it is no file at all
        found = os.fstat(file.fileno())
        return found.st_size if stat.S_ISREG(found.st_mode) else None
    return None


def progress_bar(*, is_hidden: bool = False) -> "Progress":
    """Shown on a terminal only."""
    from rich.console import Console  # noqa: PLC0415 - takes longer to import than most verbs run
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn  # noqa: PLC0415

    return Progress(
        BarColumn(),
        TextColumn("{task.fields[keys]:,} keys"),
        TimeRemainingColumn(),
        console=Console(stderr=True),
        disable=is_hidden or not sys.stderr.isatty(),
        transient=True,
    )
