"""The commands that read keys: `get`, `scan`, `count` and `ttl`."""

import sys
from collections.abc import Iterable
from typing import Any

import click

from ...client import Consistency, Item, Request, TxnResult, op
from ...kv.clerk.op.values import encode_key
from ..commands import Command
from ..output import ExitCode
from .output import (
    Result,
    encode_json,
    item_fields,
    json_field,
    missing_key,
    value_text,
    write_columns,
)
from .ranges import (
    Query,
    consistency_option,
    etcdctl_range,
    listing_options,
    prefix_or_bounds,
    select_range,
    snapshot_options,
)
from .session import BYTES, MISSING_KEY, CliSession, pass_session


@click.command(
    cls=Command,
    examples=["clerk get color", "clerk get --prefix users/ --limit 10", "clerk get a c"],
    exit_codes={ExitCode.NOT_FOUND: "The key does not exist. An empty range is not an error."},
)
@click.argument("key", type=BYTES)
@etcdctl_range
@click.option("--default", type=BYTES, metavar="VALUE", help="Print this if KEY does not exist.")
@click.option("--count-only", is_flag=True, help="Print only the number of keys.")
@listing_options
@snapshot_options
@pass_session
def get(
    session: CliSession,
    key: bytes,
    end: bytes | None,
    default: bytes | None,
    *,
    prefix: bool,
    from_key: bool,
    count_only: bool,
    **options: Any,  # noqa: ANN401 - the fields of Query
) -> None:
    """Print the value of a key, or the keys in a range.

    With END, the range is [KEY, END). A single value is written to a pipe or a file exactly as it
    is stored, without a trailing newline.
    """
    bounds = select_range(key, end, prefix=prefix, from_key=from_key)
    query = Query(*(bounds or (encode_key(key), key + b"\0")), **options)

    def render(value: bytes | None, revision: int) -> Result:
        fields = json_field("key", key) | json_field("value", value) | {"revision": revision}
        if value is None:
            return missing_key(key, fields)
        return Result(fields, value_text(value, is_nested=session.is_nested))

    if count_only:
        _print_count(session, query)
    elif bounds or query.keys_only or query.has_filters:
        _print_range(session, query)
    else:
        request = op.get(key, default, revision=query.revision, consistency=query.consistency)
        session.execute(request, render)


@click.command(
    cls=Command,
    examples=[
        "clerk scan users/ --keys-only",
        "clerk scan --start a --end c --reverse --json",
        "clerk scan users/ --sort-by mod_revision --reverse --limit 10",
    ],
)
@prefix_or_bounds
@listing_options
@snapshot_options
@pass_session
def scan(session: CliSession, **options: Any) -> None:  # noqa: ANN401 - those of Query.of
    """Print all keys, or those with a prefix or in a range."""
    _print_range(session, Query.of(**options))


@click.command(cls=Command, examples=["clerk count users/"])
@prefix_or_bounds
@snapshot_options
@pass_session
def count(session: CliSession, **options: Any) -> None:  # noqa: ANN401 - those of Query.of
    """Count all keys, or those with a prefix or in a range."""
    _print_count(session, Query.of(**options))


@click.command(cls=Command, examples=["clerk ttl session/42"], exit_codes=MISSING_KEY)
@click.argument("key", type=BYTES)
@consistency_option
@pass_session
def ttl(session: CliSession, key: bytes, consistency: Consistency) -> None:
    """Print the seconds until a key expires.

    It prints `none` if the key has no TTL.
    """

    def render(remaining: float | None, revision: int, *, exists: bool) -> Result:
        fields = json_field("key", key) | {"ttl": remaining, "revision": revision}
        if not exists:
            return missing_key(key, fields)
        return Result(fields, b"none\n" if remaining is None else b"%.3f\n" % remaining)

    def render_in_transaction(outcome: TxnResult, revision: int) -> Result:
        remaining, page = outcome.results
        return render(remaining, revision, exists=bool(page.items))

    if session.branch is not None:
        # A compare could not check for the key, because it would not see the earlier writes.
        reads: list[Request[Any]] = [op.ttl(key), op.page(key, key + b"\0", keys_only=True)]
        session.execute(op.txn(then=reads), render_in_transaction)
        return
    clerk = session.clerk  # a transaction would ignore --consistency
    revision, remaining = clerk.call(op.with_revision(op.ttl(key, consistency=consistency)))
    exists = remaining is not None or clerk.exists(key, consistency=consistency)
    session.finish(render(remaining, revision, exists=exists))


def _print_count(session: CliSession, query: Query) -> None:
    revision, keys = query.count_keys(session.clerk)
    session.finish(Result({"count": keys, "revision": revision}, b"%d\n" % keys))


def _print_range(session: CliSession, query: Query) -> None:
    if session.branch is not None:
        _add_to_transaction(session, query)
    elif query.sort_by == "key":
        _print_items(session, query, query.scan(session.clerk))
    else:
        _print_items(session, query, session.clerk.call(query.sorted()))


def _add_to_transaction(session: CliSession, query: Query) -> None:
    def render(items: list[Item], _revision: int) -> Result:
        objects = [item_fields(item, keys_only=query.keys_only) for item in items]
        return Result({"items": objects}, b"".join(_line(query, item) for item in items))

    session.execute(query.sorted(), render)


def _print_items(session: CliSession, query: Query, items: Iterable[Item]) -> None:
    if sys.stdout.isatty() and not (session.as_json or query.print_value_only):
        write_columns(items)
        return
    output = sys.stdout.buffer
    for item in items:
        if session.as_json:
            output.write(encode_json(item_fields(item, keys_only=query.keys_only)).encode() + b"\n")
        else:
            output.write(_line(query, item))
    output.flush()


def _line(query: Query, item: Item) -> bytes:
    if query.print_value_only:
        return item.value + b"\n"
    return item.key + (b"" if query.keys_only else b"\t" + item.value) + b"\n"
