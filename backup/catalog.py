"""The backups in a location: their names, which has the newest data, and which to keep.

Revisions say which data is newer. Dates cannot, because a cluster that has lost its data keeps its
ID, and goes on taking backups. A restore raises all revisions, so a restored cluster's backups are
newer than the original's.

A name has the cluster's ID, so that clusters can share a location, and a sequence number, so that
`--keep` does not depend on any clock.
"""

import re
import secrets
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, date, datetime
from functools import partial
from typing import BinaryIO, NamedTuple

from .file import (
    BackupError,
    BackupHeader,
    BackupReader,
    BackupSummary,
    LocationError,
    Verify,
    peek_header,
    peek_summary,
)
from .location import Location

SUFFIX = ".kvorum"

PARALLEL_READS = 16

_NAME = re.compile(
    r"(?P<prefix>[\w-]+)-(?P<sequence>[0-9]{6,18})-(?P<time>[0-9]{8}T[0-9]{6}Z)"
    r"(-[0-9a-f]{8})?\.kvorum"
)


class Listed(NamedTuple):
    """A file in a location, as far as its header and summary could be read."""

    name: str
    header: BackupHeader | None = None
    fingerprint: int = 0
    summary: BackupSummary | None = None
    problem: str = ""  # why there is no summary

    @property
    def sequence(self) -> int:
        """The number in the file's name, or 0 if a user has named it."""
        match = _NAME.fullmatch(self.name)
        return int(match["sequence"]) if match else 0

    @property
    def created_at(self) -> datetime:
        """The time in the header, or else in the name, or else the start of 1970."""
        if self.header:
            return self.header.time
        match = _NAME.fullmatch(self.name)
        try:
            return datetime.fromisoformat(match["time"] if match else "")
        except ValueError:
            return datetime.fromtimestamp(0, UTC)

    @property
    def sharded_revisions(self) -> dict[bytes, int]:
        spaces = self.summary.spaces if self.summary else ()
        return {space.name: space.sharding.revision for space in spaces if space.sharding}

    @property
    def rank(self) -> tuple[int, bool]:
        """The cluster's revision, and whether it has sharded spaces.

        Nothing in a sharded space raises the cluster's revision, so a cluster with all of its keys
        there has the same one as an emptied cluster.
        """
        return self.header.revision if self.header else 0, bool(self.sharded_revisions)

    def is_ahead_of(self, other: "Listed") -> bool:
        """Return whether this backup has writes that the other one's cluster had not seen.

        Two backups can be ahead of each other, if an emptied cluster has overtaken the original's
        revision, but not that of a sharded space.
        """
        ours, theirs = self.sharded_revisions, other.sharded_revisions
        is_space_ahead = any(ours[space] > theirs[space] for space in ours.keys() & theirs.keys())
        return is_space_ahead or self.rank > other.rank


def list_backups(location: Location, prefix: str = "") -> list[Listed]:
    """Return the backups whose names start with `prefix`, ordered by rank and date."""
    sizes = {
        name: size
        for name, size in location.sizes().items()
        if name.startswith(prefix) and name.endswith(SUFFIX)
    }
    with ThreadPoolExecutor(PARALLEL_READS) as pool:
        found = [each for each in pool.map(partial(_peek, location), sizes, sizes.values()) if each]
    # Dates break ties, because files that were collected from several hosts have unrelated numbers.
    return sorted(found, key=lambda each: (each.rank, each.created_at, each.name))


def _peek(location: Location, name: str, size: int) -> Listed | None:
    read, path = partial(location.read, name), location.path_of(name)
    listed = Listed(name)
    try:
        listed = Listed(name, *peek_header(read, size, path))
        return listed._replace(summary=peek_summary(read, size, path))
    except FileNotFoundError:  # a concurrent run has deleted it
        return None
    except LocationError:
        raise
    except OSError as error:
        return listed._replace(problem=f"cannot read {path}: {error.strerror}")
    except BackupError as error:
        return listed._replace(problem=str(error))


def choose_newest(backups: list[Listed]) -> Listed:
    """Return the backup with the newest data, given some of `list_backups` in their order.

    Raises:
        BackupError: It is damaged, or only the user can tell which one it is.
    """
    if len({each.header.cluster_id for each in backups if each.header}) > 1:
        raise BackupError("the location has backups of several clusters")
    intact = [each for each in backups if not each.problem]
    if not intact:
        raise BackupError(backups[-1].problem)
    newest = _last_that_lacks_nothing(intact)
    for each in reversed(backups):
        if each.problem and _may_be_as_new(each, newest):
            raise BackupError(each.problem)
    return newest


def _last_that_lacks_nothing(backups: list[Listed]) -> Listed:
    for candidate in reversed(backups):
        if not any(each.is_ahead_of(candidate) for each in backups):
            return candidate
    raise BackupError(
        "no backup has the highest revision in every space, so the cluster may have lost its data"
        " between two of them"
    )


def _may_be_as_new(damaged: Listed, newest: Listed) -> bool:
    if damaged.header and newest.header and damaged.header.revision != newest.header.revision:
        return damaged.header.revision > newest.header.revision
    is_numbered_later = damaged.sequence > newest.sequence > 0
    return is_numbered_later or damaged.created_at >= newest.created_at


class Pruned(NamedTuple):
    """The result of deleting old backups: the deleted files, and why any others were skipped."""

    deleted: list[str]
    skipped: list[str]  # for each file that was neither counted nor deleted, the reason


class NewBackup:
    """Adds the backup with this header to a location, and prunes its cluster's older ones.

    Attributes:
        name: The file's name, once `add` has begun.
    """

    def __init__(self, location: Location, header: BackupHeader) -> None:
        self._location = location
        self._header = header
        self._prefix = re.sub(r"[^\w-]", "_", f"{header.cluster}-{header.cluster_id}")
        self.name = ""

    @contextmanager
    def add(self, verify: Verify = BackupReader.verify) -> Iterator[BinaryIO]:
        """Yield a temporary file, which is checked with `verify` and stored when the block ends.

        Raises:
            BackupError: Another backup has locked the location, or the file is corrupt.
        """
        with self._location.stage(self._prefix) as output:
            sequence = self._last_sequence() + 1
            # Without a lock, two hosts can choose the same number in the same second.
            unique = "" if self._location.has_lock else f"-{secrets.token_hex(4)}"
            self.name = f"{self._prefix}-{sequence:06}-{_timestamp(self._header)}{unique}{SUFFIX}"
            yield output
            try:
                self._location.publish(output, self.name, verify)
            except FileNotFoundError:
                # Another host may have added a newer backup, and already pruned this one.
                if self._last_sequence() < sequence:
                    raise

    def prune(self, keep: int, keep_daily: int = 0) -> Pruned:
        """Delete all but the newest `keep` backups, and the last ones of `keep_daily` days.

        Call this after `add`. Only backups that precede the new one are deleted, and all hosts
        agree on the order, so concurrent runs cannot delete each other's.

        Two kinds of file are neither deleted nor counted: those that are truncated or unreadable,
        and those that are ahead of the new backup. The cluster has then lost data, which may
        survive only in that file.
        """
        backups = list(filter(self._is_own, list_backups(self._location, self._prefix)))
        backups.sort(key=lambda each: (each.rank, each.sequence))
        pruned = Pruned([], [each.problem for each in backups if each.problem])
        backups = [each for each in backups if not each.problem]
        new = next((each for each in backups if each.name == self.name), None)
        if new is None:
            return pruned
        for each in backups:
            if each.sequence < new.sequence and each.is_ahead_of(new):
                path = self._location.path_of(each.name)
                pruned.skipped.append(f"{path} has a higher revision than the cluster")
        older = [each for each in backups[: backups.index(new)] if not each.is_ahead_of(new)]
        for each in _expired([new, *reversed(older)], keep, keep_daily):
            self._location.delete(each.name)
            pruned.deleted.append(self._location.path_of(each.name))
        return pruned

    def _last_sequence(self) -> int:
        files = map(Listed, self._location.sizes())
        return max((each.sequence for each in files if self._is_own(each)), default=0)

    def _is_own(self, file: Listed) -> bool:
        """Return whether `add` has named this file for this cluster, and nobody has replaced it."""
        match = _NAME.fullmatch(file.name)
        if not match or match["prefix"] != self._prefix:
            return False
        if file.header is None:
            return True
        is_same_cluster = file.header.cluster_id == self._header.cluster_id
        return is_same_cluster and match["time"] == _timestamp(file.header)


def _expired(newest_first: list[Listed], keep: int, keep_daily: int) -> list[Listed]:
    last_of_day: dict[date, Listed] = {}
    for each in newest_first:
        last_of_day.setdefault(each.created_at.date(), each)
    daily = list(last_of_day.values())[:keep_daily]
    return [each for each in newest_first[keep:] if each not in daily]


def _timestamp(header: BackupHeader) -> str:
    return f"{header.time:%Y%m%dT%H%M%SZ}"
