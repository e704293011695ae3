"""`clerk du`: the prefixes that take the most space."""

import heapq
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby

import click

from ...client import Clerk, Item, op
from ...kv.clerk.op.values import key_range
from ...messages.segments import first_segment
from ..commands import Command
from ..output import format_bytes
from .output import Result, json_field, write_row
from .ranges import KeyRange
from .session import BYTES, CliSession, pass_session
lazy from ..progress import KeyCounter


@dataclass(slots=True)
class Usage:
    """The number of keys with a prefix, and the bytes of those keys and their values."""

    prefix: bytes
    keys: int = 0
    size: int = 0

    def add(self, item: Item) -> None:
        """Count a key."""
        self.keys += 1
        self.size += len(item.key) + len(item.value)


@click.command(cls=Command, examples=["clerk du", "clerk du jobs/ --depth 2 --limit 5"])
@click.argument("prefix", type=BYTES, default="")
@click.option(
    "--depth",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    metavar="N",
    help="Group the keys up to the Nth / or : after PREFIX.",
)
@click.option(
    "--limit",
    type=click.IntRange(0),
    default=20,
    show_default=True,
    metavar="N",
    help="Print at most N prefixes. 0 means no limit.",
)
@pass_session
def du(session: CliSession, prefix: bytes, depth: int, limit: int) -> None:
    """Print the largest prefixes, and the total.

    A size is that of the current keys and values, without history. The command reads all keys of
    the space, or those with PREFIX.
    """
    total = Usage(b"total")
    usages = _measure(_scan_latest(session.clerk, prefix), prefix, depth, total)
    largest = heapq.nlargest(limit or sys.maxsize, usages, key=lambda usage: usage.size)
    if session.as_json:
        prefixes = [json_field("prefix", usage.prefix) | _counts(usage) for usage in largest]
        session.finish(Result(_counts(total) | {"prefixes": prefixes}))
    elif sys.stdout.isatty():
        _write_aligned("SIZE", "KEYS", b"PREFIX")
        for usage in *largest, total:
            _write_aligned(format_bytes(usage.size), f"{usage.keys:,}", usage.prefix)
    else:
        for usage in *largest, total:
            write_row(b"%d" % usage.size, b"%d" % usage.keys, usage.prefix)


def _scan_latest(clerk: Clerk, prefix: bytes) -> Iterator[Item]:
    """Yield the keys in order, with a progress bar.

    `Clerk.scan` reads all pages at one revision, which a full store compacts within seconds.
    """
    with KeyCounter() as bar:
        bar.count_in_background(lambda: clerk.call(op.count(prefix)))
        unread: KeyRange | None = key_range(prefix)
        while unread is not None:
            page = clerk.call(op.page(*unread))
            yield from page.items
            bar.advance(len(page.items))
            unread = page.rest


def _measure(items: Iterable[Item], prefix: bytes, depth: int, total: Usage) -> Iterator[Usage]:
    """Yield the usage of each group of keys, and add all keys to `total`.

    A group is either a single key or all keys with some prefix, so its keys arrive together.
    """

    def group_of(item: Item) -> bytes:
        group = prefix
        for _ in range(depth):
            group = first_segment(item.key, len(group))
            if group == item.key:
                break
        return group

    for group, members in groupby(items, group_of):
        usage = Usage(group)
        for item in members:
            usage.add(item)
            total.add(item)
        yield usage


def _counts(usage: Usage) -> dict[str, int]:
    return {"keys": usage.keys, "bytes": usage.size}


def _write_aligned(size: str, keys: str, prefix: bytes) -> None:
    write_row(size.rjust(10).encode(), keys.rjust(11).encode(), prefix)
