"""The commands that write and delete keys."""

import os
import sys
from functools import partial
from typing import Any

import click

from ...client import Item, Request, TxnResult, op
from ...kv.clerk.op.values import UNSET, encode_key, key_range
from ...messages.client import VALUE_BYTES_LIMIT
from ..commands import Command
from ..confirmation import confirm_whole_space
from ..durations import Duration
from ..output import ExitCode
from .deletions import undo_hint, yes_option
from .output import Result, item_fields, json_field, missing_key, value_text
from .ranges import KeyRange, etcdctl_range, prefix_or_bounds, select_range
from .session import BYTES, MISSING_KEY, WRITE_EXIT_CODES, CliSession, pass_session

previous_option = click.option(
    "previous", "--prev-kv", "--previous", is_flag=True, help="Print the previous value."
)
ttl_option = click.option(
    "--ttl", type=Duration(), help="Expire the key after this long: 60, 90s, 1h30m."
)
lease_option = click.option(
    "--lease", type=int, default=0, metavar="ID", help="Attach the key to this lease."
)


@click.command(
    cls=Command,
    examples=[
        "clerk put color red",
        "clerk put picture - < picture.png",
        "clerk put session/42 ann --ttl 60",
        "clerk put color --ignore-value --lease 17",
        "clerk put -- balance -5",
    ],
    exit_codes=WRITE_EXIT_CODES,
)
@click.argument("key", type=BYTES)
@click.argument("value", type=BYTES, required=False)
@ttl_option
@lease_option
@previous_option
@click.option(
    "keep_value",
    "--ignore-value",
    "--keep-value",
    is_flag=True,
    help="Keep the current value, and change only the TTL or lease.",
)
@click.option(
    "keep_lease", "--ignore-lease", "--keep-lease", is_flag=True, help="Keep the current lease."
)
@pass_session
def put(
    session: CliSession,
    key: bytes,
    value: bytes | None,
    *,
    previous: bool,
    **options: Any,  # noqa: ANN401
) -> None:
    """Set the value of a key.

    If VALUE is - or omitted, it is read from standard input.
    """
    if options["keep_value"] and value is not None:
        raise ValueError("pass either VALUE or --ignore-value, not both")
    content = UNSET if options["keep_value"] else _read_value(session, value)
    write_key(session, key, op.put(key, content, **options), previous=previous)


@click.command(
    "del",
    cls=Command,
    examples=["clerk del color", "clerk del --prefix users/", "clerk del a c --prev-kv"],
    exit_codes=WRITE_EXIT_CODES,
)
@click.argument("key", type=BYTES)
@etcdctl_range
@previous_option
@yes_option
@pass_session
def delete(
    session: CliSession,
    key: bytes,
    end: bytes | None,
    *,
    prefix: bool,
    from_key: bool,
    previous: bool,
    yes: bool,
) -> None:
    """Delete a key, or the keys in a range.

    With END, the range is [KEY, END). It prints the number of deleted keys, which may be 0. On a
    terminal, it also prints the command that undoes the deletion of a range.
    """
    bounds = select_range(key, end, prefix=prefix, from_key=from_key)
    if bounds or previous:
        _delete_range(session, bounds or (encode_key(key), key + b"\0"), previous=previous, yes=yes)
    else:
        session.execute(op.delete(key), partial(_number, json_field("key", key)))


@click.command(
    cls=Command,
    examples=["clerk delete-range users/", "clerk delete-range --start a --end c"],
    exit_codes=WRITE_EXIT_CODES,
)
@prefix_or_bounds
@previous_option
@yes_option
@pass_session
def delete_range(
    session: CliSession,
    prefix: bytes | None,
    start: bytes,
    end: bytes,
    *,
    previous: bool,
    yes: bool,
) -> None:
    """Delete the keys with a prefix or in a range."""
    if prefix is None and not (start or end):
        raise ValueError("pass PREFIX, --start or --end; to delete all keys, pass '' as PREFIX")
    _delete_range(session, key_range(prefix, start, end), previous=previous, yes=yes)


@click.command(
    cls=Command,
    examples=["clerk create job/7 claimed --ttl 30 && echo 'job 7 is mine'"],
    exit_codes=WRITE_EXIT_CODES | {ExitCode.FAILED: "The key exists, or the write failed."},
)
@click.argument("key", type=BYTES)
@click.argument("value", type=BYTES)
@ttl_option
@lease_option
@pass_session
def create(session: CliSession, key: bytes, value: bytes, ttl: float | None, lease: int) -> None:
    """Set a key only if it does not exist."""
    request = op.create(key, _read_value(session, value), ttl=ttl, lease=lease)
    write_key(session, key, request, failure=rejected(f"key {os.fsdecode(key)} already exists"))


@click.command(
    "cas",
    cls=Command,
    examples=["clerk cas leader node1 node2"],
    exit_codes=WRITE_EXIT_CODES | {ExitCode.FAILED: "The value differs, or the write failed."},
)
@click.argument("key", type=BYTES)
@click.argument("expected", type=BYTES)
@click.argument("value", type=BYTES)
@pass_session
def compare_and_set(session: CliSession, key: bytes, expected: bytes, value: bytes) -> None:
    """Set a key only if its value is EXPECTED."""
    request = op.compare_and_set(key, expected, _read_value(session, value))
    failure = rejected(f"key {os.fsdecode(key)} does not have the expected value")
    write_key(session, key, request, failure=failure)


@click.command(
    cls=Command, examples=["clerk append log 'one more line'"], exit_codes=WRITE_EXIT_CODES
)
@click.argument("key", type=BYTES)
@click.argument("value", type=BYTES, required=False)
@previous_option
@pass_session
def append(session: CliSession, key: bytes, value: bytes | None, *, previous: bool) -> None:
    """Append to the value of a key.

    If VALUE is - or omitted, it is read from standard input.
    """
    write_key(session, key, op.append(key, _read_value(session, value)), previous=previous)


@click.command(
    "incr",
    cls=Command,
    examples=["clerk incr visits", "clerk incr stock -5", "clerk incr hits/ann --ttl 60"],
    exit_codes=WRITE_EXIT_CODES,
    context_settings={"ignore_unknown_options": True},  # so that AMOUNT can be negative
)
@click.argument("key", type=BYTES)
@click.argument("amount", type=int, default=1)
@click.option("--ttl", type=Duration(), help="The TTL, if this creates the key.")
@previous_option
@pass_session
def increment(
    session: CliSession, key: bytes, amount: int, ttl: float | None, *, previous: bool
) -> None:
    """Add to a counter, and print its new value."""
    if key.startswith(b"--"):
        raise click.NoSuchOption(os.fsdecode(key).partition("=")[0])
    request = op.increment(key, amount, ttl=ttl)
    if previous:
        write_key(session, key, request, previous=True)
    else:
        session.execute(request, partial(_number, json_field("key", key)))


@click.command(
    cls=Command, examples=["clerk expire session/42 60"], exit_codes=WRITE_EXIT_CODES | MISSING_KEY
)
@click.argument("key", type=BYTES)
@click.argument("seconds", type=Duration(), metavar="TTL")
@pass_session
def expire(session: CliSession, key: bytes, seconds: float) -> None:
    """Set the TTL of a key, replacing any TTL or lease.

    TTL is a number of seconds, or a duration such as 90s or 1h30m.
    """
    write_key(session, key, op.expire(key, seconds), failure=missing_key(key, {}))


@click.command(
    cls=Command,
    examples=["clerk persist session/42"],
    exit_codes=WRITE_EXIT_CODES | {ExitCode.NOT_FOUND: "The key does not exist or has no TTL."},
)
@click.argument("key", type=BYTES)
@pass_session
def persist(session: CliSession, key: bytes) -> None:
    """Remove the TTL of a key."""
    failure = rejected(f"key {os.fsdecode(key)} does not exist or has no TTL", ExitCode.NOT_FOUND)
    write_key(session, key, op.persist(key), failure=failure)


def rejected(message: str, exit_code: ExitCode = ExitCode.FAILED) -> Result:
    """Build the error result for a write that was not applied because its condition failed."""
    return Result({}, b"", message, exit_code)


def write(
    session: CliSession,
    request: Request[Any],
    fields: dict[str, Any],
    failure: Result | None = None,
) -> None:
    """Execute a write and print its success or failure, without printing any value.

    Args:
        session: The session to run it in.
        request: The write.
        fields: The JSON fields that identify what was written.
        failure: What to report if the request returns False.
    """

    def render(outcome: object, revision: int) -> Result:
        if failure and not outcome:
            return failure._replace(fields=fields | {"ok": False, "revision": revision})
        text = b"ok\n" if session.is_nested else b""
        return Result(fields | {"ok": True, "revision": revision}, text)

    session.execute(request, render)


def write_key(
    session: CliSession,
    key: bytes,
    request: Request[Any],
    *,
    previous: bool = False,
    failure: Result | None = None,
) -> None:
    """Execute a write to one key. If `previous` is set, print the key's previous value."""

    def render(item: Item | None, revision: int) -> Result:
        fields = json_field("key", key) | {"previous": item and item_fields(item)}
        text = value_text(item.value, is_nested=session.is_nested) if item else b""
        return Result(fields | {"ok": True, "revision": revision}, text)

    if previous:
        session.execute(op.previous(request), render)
    else:
        write(session, request, json_field("key", key), failure)


def _delete_range(session: CliSession, bounds: KeyRange, *, previous: bool, yes: bool) -> None:
    start, end = bounds

    def render(deleted: int, revision: int) -> Result:
        is_one_key = end == start + b"\0"
        hint = "" if is_one_key else undo_hint(session, bounds, deleted, revision)
        return _number({}, deleted, revision)._replace(hint=hint)

    def render_with_previous(outcome: TxnResult, revision: int) -> Result:
        items, deleted = outcome.results
        result = render(deleted, revision)
        return result._replace(
            fields=result.fields | {"previous": [item_fields(item) for item in items]},
            text=result.text + b"".join(b"%b\t%b\n" % (item.key, item.value) for item in items),
        )

    is_whole_space = start <= b"\0" and not end
    if is_whole_space and not yes:
        confirm_whole_space(session.connection, session.connection.target.space, "delete")
    if previous:
        requests: list[Request[Any]] = [op.sort(start=start, end=end), op.delete_range(*bounds)]
        session.execute(op.txn(then=requests), render_with_previous)
    else:
        session.execute(op.delete_range(*bounds), render)


def _number(fields: dict[str, Any], number: int, revision: int) -> Result:
    """Render a write whose result is a counter's value, or how many keys it deleted."""
    fields = fields | {"result": int(number), "ok": True, "revision": revision}
    return Result(fields, b"%d\n" % number)


def _read_value(session: CliSession, value: bytes | None) -> bytes:
    if not session.is_nested and (value == b"-" or (value is None and not sys.stdin.isatty())):
        piped = sys.stdin.buffer.read(VALUE_BYTES_LIMIT + 1)  # just enough to be rejected
        value = piped if piped or value else None  # an empty value needs an explicit -
    if value is None:
        raise ValueError("missing argument VALUE")
    return value
