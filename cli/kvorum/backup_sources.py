"""Turns a FILE_OR_LOCATION argument and --before into a local, verified backup."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

import click

from ...backup.catalog import SUFFIX, Listed, choose_newest, latest_of_each_branch, list_backups
from ...backup.file import BackupError, BackupReader
from ...backup.location import Location, is_bucket_url, open_location
from ...config import ConfigError
from ...messages.meta import BackupRecord
from ..durations import UNITS
from ..files import STANDARD_STREAM, refuse_empty_path, seekable_input
from ..output import format_table, warn
from .backup_files import describe_omissions, verify_backup

DIVERGED = "the backups have diverged or are of several clusters: none descends from all the others"


def check_path_or_url(ctx: click.Context, param: click.Parameter, text: str | None) -> str | None:
    """Refuse an unusable argument before a command does anything. Use this as its callback."""
    if text is not None:
        is_bucket_url(text)
    return refuse_empty_path(ctx, param, text)


def _parse_time(_ctx: click.Context, _param: click.Parameter, text: str | None) -> datetime | None:
    if text is None:
        return None
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        raise click.BadParameter(
            f"{text!r} must be a time such as 2026-12-17, 2026-12-17T13:05 or"
            " 2026-12-17T14:05+01:00"
        ) from None
    return time if time.tzinfo else time.replace(tzinfo=UTC)


PATH_OR_URL = click.Path(allow_dash=True, readable=False)
"""Yields a string, because a `Path` would drop one of a URL's slashes."""

file_or_location_argument = click.argument(
    "file_or_location", type=PATH_OR_URL, callback=check_path_or_url
)
before_option = click.option(
    "--before",
    callback=_parse_time,
    metavar="TIME",
    help="Consider only a location's backups from before this time, such as 2026-12-17T13:05."
    " It is in UTC unless it has an offset.",
)


def is_location(text: str) -> bool:
    """Return whether an argument names a location, as opposed to one file."""
    if is_bucket_url(text):
        path = text.partition("://")[2].partition("/")[2]
        return not path.endswith(SUFFIX)
    return text != str(STANDARD_STREAM) and Path(text).is_dir()


def split_url(url: str) -> tuple[Location, str]:
    """Return the location and the name of a file in a bucket."""
    parent, _, name = url.rpartition("/")
    return open_location(parent), name


@contextmanager
def verified_backup(
    source: str, before: datetime | None, record: BackupRecord | None = None
) -> Iterator[BackupReader]:
    """Open a file, or a location's newest backup. Verify it, and print its date, age and keys.

    If `record` shows that a cluster has begun to restore one of the location's backups, that one is
    opened instead, because no other can finish the restore.
    """
    if not is_location(source):
        with open_backup(source, before) as reader:
            _announce_and_verify(reader)
            yield reader
        return
    location = open_location(source)
    backups = backups_in(location, before)
    unfinished = record.restore_fingerprint if record and record.is_restoring else None
    begun = [each for each in backups if unfinished and each.fingerprint == unfinished]
    with _listing_on_error(location, backups):
        chosen = choose_newest(begun or backups)
    if chosen is None:
        raise _with_choices(DIVERGED, location, latest_of_each_branch(backups))
    with ExitStack() as stack:
        with _listing_on_error(location, backups):
            path = location.path_of(chosen.name)
            reader = BackupReader(stack.enter_context(location.open(chosen.name)), path)
            _announce_and_verify(reader)
        _warn_of_ignored(begun or backups, chosen)
        yield reader


@contextmanager
def open_backup(source: str, before: datetime | None) -> Iterator[BackupReader]:
    """Open a single file, which may be in a bucket or on standard input."""
    if before:
        raise ConfigError(f"--before needs a directory or a bucket to choose from, not {source}")
    if is_bucket_url(source):
        location, name = split_url(source)
        opened = location.open(name)
    else:
        opened = seekable_input(Path(source))
    with opened as file:
        yield BackupReader(file, source)


def backups_in(location: Location, before: datetime | None) -> list[Listed]:
    """Return a location's backups from before a time. It is an error if there are none."""
    backups = list_backups(location)
    if not backups:
        raise BackupError(f"{location} has no backups: their names must end in {SUFFIX}")
    if before is None:
        return backups
    earlier = [each for each in backups if each.header.time < before]
    if not earlier:
        raise BackupError(
            f"{location} has no backups from before {before.isoformat()}, only these:\n"
            + format_backups(location, backups)
        )
    return earlier


def format_backups(location: Location, backups: list[Listed]) -> str:
    rows = [
        (
            _format_time(each.header.time),
            _format_age(each.header.time),
            each.header.cluster_id if each.fingerprint else "?",
            "unreadable" if each.problem else each.summary.keys,
            location.path_of(each.name),
            describe_omissions(each.summary).removeprefix(", "),
        )
        for each in backups
    ]
    return format_table(("CREATED", "AGE", "CLUSTER", "KEYS", "FILE", ""), rows)


def describe_backup(reader: BackupReader) -> str:
    time = reader.header.time
    contents = f"{reader.summary.keys:,} keys{describe_omissions(reader.summary)}"
    return f"created {_format_time(time)} ({_format_age(time)}), with {contents}"


def _with_choices(problem: str, location: Location, backups: list[Listed]) -> BackupError:
    advice = "Name one of these files, or look further back with --before"
    return BackupError(f"{problem}. {advice}:\n{format_backups(location, backups)}")


@contextmanager
def _listing_on_error(location: Location, backups: list[Listed]) -> Iterator[None]:
    try:
        yield
    except BackupError as error:
        raise _with_choices(str(error), location, backups) from None


def _announce_and_verify(reader: BackupReader) -> None:
    warn(f"reading {reader.name}, {describe_backup(reader)}")
    verify_backup(reader)


def _warn_of_ignored(backups: list[Listed], chosen: Listed) -> None:
    for each in backups:
        if each.problem:
            warn(f"ignored: {each.problem}")
    latest = max(backups, key=lambda each: each.header.time)
    if latest.header.time > chosen.header.time:
        warn(f"ignored: {latest.name} has a later date, but an earlier state of the cluster")


def _format_time(time: datetime) -> str:
    return f"{time:%Y-%m-%dT%H:%M:%SZ}"


def _format_age(time: datetime) -> str:
    seconds = int((datetime.now(UTC) - time).total_seconds())
    if seconds < 0:
        return "in the future"
    unit = next((unit for unit, length in UNITS.items() if seconds >= 2 * length), "s")
    return f"{seconds // UNITS[unit]}{unit} ago"
