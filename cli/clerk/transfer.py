"""`clerk export` and `clerk import`: keys and values as JSON Lines."""

import base64
import json
import math
import os
import stat
import sys
import time
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from itertools import batched
from pathlib import Path
from typing import IO, Any, NamedTuple

import click

from ...backup.lifetime import Lifetime, Skip
from ...client import BatchFailed, Clerk, Consistency, Item, NotApplied, Request, Unavailable, op
from ...client._sync.link import perform
from ...client.admin.region_admin import read_catalog
from ...client.bulk import BulkClerk
from ...kv.clerk.op.values import encode_key, to_milliseconds
from ...messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT
from ..commands import Command
from ..files import FILE, STANDARD_STREAM, atomic_output, is_standard_output
from ..output import ExitCode, format_count, print_json, wait_reporter, warn
from ..termination import if_interrupted, merging_repeated_signals
from .output import encode_json, json_field
from .ranges import Query, prefix_or_bounds, snapshot_options
from .session import WRITE_EXIT_CODES, CliSession, is_sharded, pass_session
lazy from ..progress import KeyCounter

LINE_BYTES_MAX = 6 * (KEY_BYTES_LIMIT + VALUE_BYTES_LIMIT) + 1_024
"""The maximum length of an imported line. JSON escaping takes up to six characters per byte."""

CHUNK_KEYS, CHUNK_BYTES = 1_000, 1024 * 1024
"""The maximum number of keys and bytes that an import has in flight."""

PROGRESS_KEYS = 1_000
"""The number of exported keys between updates of the progress bar."""


class SavedKey(NamedTuple):
    """One line of an export."""

    key: bytes
    value: bytes
    lifetime: Lifetime


class Chunk(NamedTuple):
    """A batch of keys parsed from an export file, and the file offset at which the batch ends."""

    keys: list[SavedKey]
    end_offset: int


@click.command(
    "export",
    cls=Command,
    examples=["clerk export users/ --output users.jsonl", "clerk export | gzip > all.jsonl.gz"],
)
@prefix_or_bounds
@click.option(
    "-o",
    "--output",
    type=FILE,
    default="-",
    metavar="FILE",
    help="Replace this file once the export is complete. Default: standard output.",
)
@snapshot_options
@pass_session
@if_interrupted("the export is incomplete, and no file was replaced. Repeat the command")
def export_keys(session: CliSession, output: Path, **options: Any) -> None:  # noqa: ANN401
    """Export keys and values as JSON Lines.

    All keys are read at one revision. In a sharded space, that is guaranteed only among keys with
    the same shard key (the prefix through the space's separator). A key with a TTL is exported with
    the time at which it expires. A key with a lease is marked as such, and an import skips it.
    """
    clerk = _bulk_clerk(session)
    query = Query.of(**options)
    prefix = options["prefix"]
    looks_like_file = prefix == b"-" or (prefix or b"").endswith((b".json", b".jsonl"))
    if looks_like_file and not query.count_keys(clerk).result:
        raise ValueError("no key starts with PREFIX; if you meant it as a file name, use --output")
    started, keys, is_stdout = time.monotonic(), 0, is_standard_output(output)
    with atomic_output(output) as file, KeyCounter(hidden=is_stdout and sys.stdout.isatty()) as bar:
        bar.count_in_background(lambda: query.count_keys(session.clerk).result)
        items = query.scan(clerk)
        read_expiries = _expiry_reader(clerk, query.consistency)
        for batch in batched(items, PROGRESS_KEYS, strict=False):
            expiries = read_expiries([item for item in batch if item.deadline_ms])
            file.writelines(_format_line(item, expiries.get(item.key)) for item in batch)
            keys += len(batch)
            bar.advance(len(batch))
    _summarize(session, "exported", keys, started, {}, stderr=is_stdout)


@click.command(
    "import",
    cls=Command,
    examples=[
        "clerk import users.jsonl",
        "zcat all.jsonl.gz | clerk import",
        "clerk import --missing deleted.jsonl",
    ],
    exit_codes=WRITE_EXIT_CODES | {ExitCode.FAILED: "Not all keys were imported."},
)
@click.argument("file", type=FILE, default="-")
@click.option("--missing", is_flag=True, help="Create only missing keys.")
@pass_session
@merging_repeated_signals()
def import_keys(session: CliSession, file: Path, *, missing: bool) -> None:
    """Import the keys and values of an export.

    FILE defaults to standard input. The import is not atomic, but it is safe to run again. Keys
    that had a lease or have expired are skipped, and other TTLs keep their original end.
    """
    clerk, started, keys = _bulk_clerk(session), time.monotonic(), 0
    skipped = {"existing": 0} if missing else {}
    skipped |= {reason.value: 0 for reason in Skip}
    if file == STANDARD_STREAM and sys.stdin.isatty():
        print("Type one JSON object per line, and press Ctrl-D to finish.", file=sys.stderr)
    with click.open_file(file, "rb") as lines:
        try:
            size = _file_size(lines)
            with KeyCounter() as bar:
                for chunk in read_chunks(lines):
                    unwritten = chunk.keys if missing else _try_put_many(clerk, chunk.keys)
                    _put_each(clerk, unwritten, skipped, missing=missing)
                    keys += len(chunk.keys)
                    bar.advance(len(chunk.keys))
                    if size and chunk.end_offset:
                        bar.set_total(keys * size // chunk.end_offset)  # an estimate
        except BaseException:
            done = format_count(keys, "key")
            warn(f"stopped after at least {done}; it is safe to run the import again")
            raise
    _summarize(session, "imported", keys - sum(skipped.values()), started, skipped)


def _try_put_many(clerk: Clerk, keys: list[SavedKey]) -> list[SavedKey]:
    """Write the keys with one command per region, and return those that need one each."""
    has_expiry = any(each.lifetime.had_lease or each.lifetime.ttl_s for each in keys)
    has_duplicates = len({each.key for each in keys}) < len(keys)
    if has_expiry or has_duplicates or not keys:
        return keys
    shares = _divide_by_region(clerk, keys)
    refused = []
    try:
        clerk.batch(op.put_many({key: value for key, value, _ in share}) for share in shares)
    except BatchFailed as failure:
        for share, result in zip(shares, failure.results, strict=True):
            if isinstance(result, NotApplied) and not isinstance(result, Unavailable):
                refused += share  # the error of a separate put names the key
            elif isinstance(result, Exception):
                raise result from None
    return refused


def _divide_by_region(clerk: Clerk, keys: list[SavedKey]) -> list[list[SavedKey]]:
    """Group the keys by region. An outdated boundary only costs a two-phase commit."""
    if not clerk.target.space:
        return [keys]
    _, regions = perform(clerk, read_catalog(clerk.target.space))
    starts = sorted(region.start for region in regions)
    shares = defaultdict[int, list[SavedKey]](list)
    for each in keys:
        shares[bisect_right(starts, each.key)].append(each)
    return list(shares.values())


def _put_each(
    clerk: Clerk, keys: list[SavedKey], skipped: dict[str, int], *, missing: bool
) -> None:
    write: Callable[..., Request[Any]] = op.create if missing else op.put
    calls = []
    with clerk.pipeline() as pipeline:
        for key, value, lifetime in keys:
            ttl = lifetime.remaining(time.time())
            if isinstance(ttl, Skip):
                skipped[ttl.value] += 1
            else:
                calls.append(pipeline.submit(write(key, value, ttl=ttl)))
    if missing:
        skipped["existing"] += sum(not call.result() for call in calls)


def read_chunks(file: IO[bytes]) -> Iterator[Chunk]:
    """Parse an export. At an invalid line, yield the lines before it and raise ValueError."""
    keys: list[SavedKey] = []
    start = end = 0
    for number, line in enumerate(iter(lambda: file.readline(LINE_BYTES_MAX), b""), 1):
        try:
            if line.strip():
                keys.append(_parse_line(line))
        except (ValueError, OverflowError, RecursionError) as error:
            yield Chunk(keys, end)
            raise ValueError(f"line {number}: {error}") from None
        end += len(line)
        if len(keys) == CHUNK_KEYS or end - start > CHUNK_BYTES:
            yield Chunk(keys, end)
            keys = []
            start = end
    yield Chunk(keys, end)


def _bulk_clerk(session: CliSession) -> Clerk:
    """Return a clerk that waits through slow spells. It is closed when the command ends."""
    clerk = BulkClerk(session.clerk.target, wait_reporter(), session.timeout)
    return click.get_current_context().with_resource(clerk)


def _summarize(
    session: CliSession,
    action: str,
    keys: int,
    started: float,
    skipped: dict[str, int],
    *,
    stderr: bool = False,
) -> None:
    elapsed = time.monotonic() - started
    if session.as_json:
        print_json({"keys": keys, **skipped, "seconds": round(elapsed, 3)}, stderr=stderr)
    else:
        message = f"{action} {format_count(keys, 'key')} in {elapsed:,.1f} s"
        if any(skipped.values()):
            counts = " and ".join(f"{count:,} {kind}" for kind, count in skipped.items() if count)
            message += f"; skipped {counts}"
        print(message, file=sys.stderr)


def _expiry_reader(
    clerk: Clerk, consistency: Consistency
) -> Callable[[list[Item]], dict[bytes, float]]:
    """Return a function that maps each item's key to the Unix time at which it expires."""
    has_region_clocks = cache(lambda: is_sharded(clerk, clerk.target.space))

    def read_clocks_ms(items: list[Item]) -> list[int]:
        if not items:
            return []
        if not has_region_clocks():
            return [clerk.call(op.clock(consistency=consistency))] * len(items)
        # The key may have been deleted since. Reading it only sends the request to its region.
        results = clerk.batch(
            op.txn(then=[op.ttl(item.key), op.clock()], consistency=consistency) for item in items
        )
        return [result.results[-1] for result in results]

    def read_expiries(items: list[Item]) -> dict[bytes, float]:
        clocks_ms = read_clocks_ms(items)
        now = time.time()
        return {
            item.key: now + (item.deadline_ms - clock_ms) / 1000
            for item, clock_ms in zip(items, clocks_ms, strict=True)
        }

    return read_expiries


def _format_line(item: Item, expires_at: float | None) -> bytes:
    fields = json_field("key", item.key) | json_field("value", item.value)
    if expires_at is not None:
        # `ttl` is the limit if the importer's clock is behind, and must be positive.
        fields["ttl"] = max(0.001, round(expires_at - time.time(), 3))
        fields["expires_at"] = round(expires_at, 3)
    if item.lease:
        fields["leased"] = True
    return encode_json(fields).encode() + b"\n"


def _parse_line(line: bytes) -> SavedKey:
    if len(line) == LINE_BYTES_MAX:
        raise ValueError("the line is too long for any valid key and value")
    try:
        fields = json.loads(line)
    except json.JSONDecodeError as error:
        raise ValueError(f"invalid JSON: {error.msg} at column {error.colno}") from None
    key = encode_key(_parse_field(fields, "key"))
    return SavedKey(key, _parse_field(fields, "value"), _parse_lifetime(fields))


def _parse_lifetime(fields: dict[str, Any]) -> Lifetime:
    had_lease = bool(fields.get("leased") or fields.get("lease"))  # the latter is from `scan`
    if fields.get("ttl") is None:
        if "expires_at" in fields:
            raise ValueError('"expires_at" needs a "ttl" as well')
        return Lifetime(had_lease, None)
    ttl = fields["ttl"]
    expires_at = fields.get("expires_at", math.inf)
    for name, seconds in ("ttl", ttl), ("expires_at", expires_at):
        if type(seconds) not in (int, float) or math.isnan(seconds):
            raise ValueError(f'"{name}" must be a number of seconds')
    return Lifetime(had_lease, to_milliseconds(ttl) / 1000, expires_at)


def _parse_field(fields: object, name: str) -> bytes:
    if isinstance(fields, dict):
        if isinstance(text := fields.get(name), str):
            return text.encode()
        if isinstance(encoded := fields.get(f"{name}_base64"), str):
            return base64.b64decode(encoded, validate=True)
    raise ValueError(f'expected an object with a string "{name}" or "{name}_base64"')


def _file_size(file: IO[bytes]) -> int | None:
    with suppress(OSError):  # an in-memory stream has no file descriptor
        status = os.fstat(file.fileno())
        return status.st_size if stat.S_ISREG(status.st_mode) else None
    return None
