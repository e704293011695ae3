"""The backups in a location: their names, which is the newest, and which to keep.

Each backup carries its *past*: the backups that its cluster remembered (decision 0095).
A run deletes only its own past, and a restore takes the backup that has all the others in its past.
"""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import date
from functools import partial
from typing import BinaryIO, NamedTuple

from ..messages.backup_list import ENTRY, LATEST_MAX, times_by_id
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
    r"(?P<unique>-[0-9a-f]{8})?\.kvorum"
)


class Listed(NamedTuple):
    """A file in a location. If its header is unreadable, only the date in its name is known."""

    name: str
    header: BackupHeader
    fingerprint: int = 0  # 0 if the header is unreadable
    summary: BackupSummary = BackupSummary((), 0, 0)
    problem: str = ""  # why the summary could not be read

    def is_in_past_of(self, other: Listed) -> bool:
        """Return whether the other backup descends from this one."""
        if not self.header.id or self.header.cluster_id != other.header.cluster_id:
            return False
        past = times_by_id(other.header.past)
        if self.header.id in past:
            return True
        # A full list has forgotten the backups between its first entry and the latest ones.
        has_same_first = self.header.past[: ENTRY.size] == other.header.past[: ENTRY.size]
        if len(past) <= LATEST_MAX or not has_same_first:
            return False
        _, *latest_times = past.values()
        # The second condition keeps a wrong clock from reversing what the lists record.
        is_older = self.header.time_ms < min(latest_times)
        return is_older and other.header.id not in times_by_id(self.header.past)


def list_backups(location: Location) -> list[Listed]:
    """Return a location's backups, ordered by date."""
    sizes = {name: size for name, size in location.sizes().items() if name.endswith(SUFFIX)}
    with ThreadPoolExecutor(PARALLEL_READS) as pool:
        found = [each for each in pool.map(partial(_peek, location), sizes, sizes.values()) if each]
    return sorted(found, key=lambda each: (each.header.time, each.name))


def _peek(location: Location, name: str, size: int) -> Listed | None:
    read, path = partial(location.read, name), location.path_of(name)
    match = _NAME.fullmatch(name)
    listed = Listed(name, BackupHeader("", "", 0, created_at=match["time"] if match else ""))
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


def latest_of_each_branch(backups: list[Listed]) -> list[Listed]:
    """Return the backups that are in no other's past, by date. Copies of a file count once."""
    latest: list[Listed] = []
    # Starting with the newest keeps `latest` short. An intact copy comes before a damaged one.
    newest_first = backups[::-1]
    for each in sorted(newest_first, key=lambda each: bool(each.problem)):
        is_known = any(each.header == other.header or each.is_in_past_of(other) for other in latest)
        if each.fingerprint and not is_known:
            latest = [other for other in latest if not other.is_in_past_of(each)] + [each]
    return sorted(latest, key=lambda each: each.header.time)


def choose_newest(backups: list[Listed]) -> Listed | None:
    """Return the backup that has all the others in its past, or None if no single one does.

    Raises:
        BackupError: It is damaged, or a file whose header is unreadable may be as new.
    """
    candidates = latest_of_each_branch(backups)
    if not candidates:
        raise BackupError(backups[-1].problem)
    if len(candidates) > 1:
        return None
    (newest,) = candidates
    for each in backups:
        if each.problem and (each is newest or _may_be_as_new(each, newest)):
            raise BackupError(each.problem)
    return newest


def _may_be_as_new(file: Listed, newest: Listed) -> bool:
    is_numbered_later = _sequence_in(file.name) > _sequence_in(newest.name) > 0
    return not file.fingerprint and (is_numbered_later or file.header.time >= newest.header.time)


class Pruned(NamedTuple):
    """The paths of the backups that a run has deleted, and the files that it has had to keep."""

    deleted: list[str]
    damaged: list[str]  # the problem of each
    diverged: list[str]  # the paths of those with the cluster's ID that are not in its past


class NewBackup:
    """Adds one backup to a location, and prunes its past.

    Create this before the backup reads the cluster, so that it can tell concurrent runs' files
    from those that were already there.

    Attributes:
        name: The file's name, once `add` has begun.
    """

    def __init__(self, location: Location) -> None:
        self._location = location
        self._existing: set[str] = set()
        with suppress(FileNotFoundError):  # `add` creates a missing directory
            self._existing = set(location.sizes())
        self._prefix = ""
        self.name = ""

    @contextmanager
    def add(self, header: BackupHeader, verify: Verify = BackupReader.verify) -> Iterator[BinaryIO]:
        """Yield a temporary file, which is checked with `verify` and stored when the block ends.

        Raises:
            BackupError: Another backup has locked the location, or the file is corrupt.
        """
        self._prefix = _prefix_of(header)
        with self._location.stage(self._prefix) as output:
            sequence = self._last_sequence() + 1
            # Without a lock, two hosts can choose the same number in the same second.
            unique = "" if self._location.has_lock else _unique_part(header)
            self.name = f"{self._prefix}-{sequence:06}-{_timestamp(header)}{unique}{SUFFIX}"
            yield output
            try:
                self._location.publish(output, self.name, verify)
            except FileNotFoundError:
                # Another host may have added a newer backup, and already pruned this one.
                if self._last_sequence() < sequence:
                    raise

    def prune(self, keep: int = 0, keep_daily: int = 0) -> Pruned:
        """Delete the part of the new backup's past that `_expired` returns. Call this after `add`.

        If both arguments are 0, nothing is deleted. No two backups are in each other's past, so
        concurrent runs cannot delete each other's. Damaged and renamed files are neither counted
        nor deleted.
        """
        backups = list_backups(self._location)
        pruned = Pruned([], [], [])
        intact = [each for each in backups if not each.problem]
        new = next((each for each in intact if each.name == self.name), None)
        if new is None:  # a later run has pruned it
            return pruned
        past = []
        for each in intact:
            if each.is_in_past_of(new):
                past.append(each)
            elif each.header.cluster_id == new.header.cluster_id and each.name in self._existing:
                pruned.diverged.append(self._location.path_of(each.name))
        if keep or keep_daily:
            damaged = (each for each in backups if each.problem and self._is_own(each))
            pruned.damaged.extend(each.problem for each in damaged)
            own = [each for each in past if self._is_own(each) and not _has_other_ending(each)]
            for each in _expired(new, own, keep, keep_daily):
                self._location.delete(each.name)
                pruned.deleted.append(self._location.path_of(each.name))
        return pruned

    def _last_sequence(self) -> int:
        names = (name for name in self._location.sizes() if name.startswith(f"{self._prefix}-"))
        return max(map(_sequence_in, names), default=0)

    def _is_own(self, file: Listed) -> bool:
        """Return whether a file is named like this cluster's, and nobody has replaced it."""
        match = _NAME.fullmatch(file.name)
        prefix = _prefix_of(file.header) if file.fingerprint else self._prefix
        if match is None or prefix != self._prefix:
            return False
        return match["prefix"] == prefix and match["time"] == _timestamp(file.header)


def _expired(new: Listed, past: list[Listed], keep: int, keep_daily: int) -> list[Listed]:
    """Return the backups in `past`, which is ordered by date, that are no longer needed.

    The newest `keep` stay. So does the latest backup of each branch on each of `keep_daily` days.
    `past` includes a copy's files once the new backup's list has forgotten their time, but the
    lists in one day's files still show which of them descend from each other.

    The last backup that has a space which was later left out stays too, and the last one that left
    it out stays as the record of that.
    """
    # 0.5 sorts forgotten backups right after the list's first entry, in the order of their dates.
    position = {backup_id: index for index, backup_id in enumerate(times_by_id(new.header.past))}
    past = sorted(past, key=lambda each: position.get(each.header.id, 0.5))
    newest_first = [new, *reversed(past)]
    by_day: dict[date, list[Listed]] = {}
    for each in newest_first:
        by_day.setdefault(each.header.time.date(), []).append(each)
    kept = newest_first[: max(1, keep)]
    for backups_of_day in list(by_day.values())[:keep_daily]:
        kept += latest_of_each_branch(backups_of_day[::-1])
    last_without = {space: each for each in [*past, new] for space in each.summary.without}
    for space, partial_backup in last_without.items():
        holder = next((each for each in newest_first if each.summary.has_space(space)), None)
        if holder and newest_first.index(partial_backup) < newest_first.index(holder):
            kept += [partial_backup, holder]
    return [each for each in newest_first if each not in kept]


def _sequence_in(name: str) -> int:
    match = _NAME.fullmatch(name)
    return int(match["sequence"]) if match else 0  # a user has named the file


def _has_other_ending(file: Listed) -> bool:
    """Return whether a name ends in eight digits that are not the backup's ID, such as a date."""
    match = _NAME.fullmatch(file.name)
    return match is not None and match["unique"] not in {None, _unique_part(file.header)}


def _unique_part(header: BackupHeader) -> str:
    return f"-{header.id & 0xFFFF_FFFF:08x}"


def _prefix_of(header: BackupHeader) -> str:
    return re.sub(r"[^\w-]", "_", f"{header.cluster}-{header.cluster_id}")


def _timestamp(header: BackupHeader) -> str:
    return f"{header.time:%Y%m%dT%H%M%SZ}"
