"""Clusters with one key back up, prune, restore and start empty, in any order and one location."""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from io import BytesIO
from itertools import count

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from kvorum.backup.catalog import choose_newest, list_backups
from kvorum.backup.file import BackupHeader
from tests.backup.files import write

START = datetime(2030, 1, 1, tzinfo=UTC)


class MemoryLocation:
    has_lock = True

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}

    def path_of(self, name):
        return name

    def sizes(self):
        return {name: len(data) for name, data in self.files.items()}

    def read(self, name, start, end):
        return self.files[name][start:end]

    def open(self, name):
        return BytesIO(self.files[name])

    def delete(self, name):
        del self.files[name]

    def stage(self, _prefix):
        return BytesIO()

    def publish(self, staged, name, verify):  # noqa: ARG002 - test_catalog.py covers that
        self.files[name] = staged.getvalue()

    def discard(self):
        pass


@dataclass
class Cluster:
    lineage: int
    started_at: datetime
    restored_time_ms: int = 0
    revision: int = 1
    saved: list[str] = field(default_factory=list)


class Site(RuleBasedStateMachine):
    """No cluster ever stops, so a restore may be a rehearsal as well as a recovery."""

    def __init__(self) -> None:
        super().__init__()
        self.location = MemoryLocation()
        self.now = START
        self.lineages = count(1)
        self.clusters = [Cluster(next(self.lineages), self.now)]
        self.saved_at: dict[str, datetime] = {}

    @rule(
        index=st.integers(0, 5),
        hours=st.integers(1, 30),
        writes=st.integers(0, 10**12),
        keep=st.integers(0, 3),
        keep_daily=st.integers(0, 2),
    )
    def back_up(self, index, hours, writes, keep, keep_daily):
        cluster = self.clusters[index % len(self.clusters)]
        self.now += timedelta(hours=hours)
        cluster.revision += writes
        clock_ms = (self.now - cluster.started_at) // timedelta(milliseconds=1)
        header = BackupHeader(
            "aa",
            "kvorum",
            cluster.revision,
            self.now.isoformat(),
            cluster.lineage,
            clock_ms,
            cluster.restored_time_ms,
        )
        new = write(self.location, header)
        cluster.saved.append(new.name)
        self.saved_at[new.name] = self.now

        pruned = new.prune(keep, keep_daily)

        assert new.name in self.location.files
        for name in set(pruned.deleted).difference(cluster.saved):
            assert cluster.restored_time_ms, "an emptied cluster has deleted another's backup"
            assert self.saved_at[name] <= cluster.started_at, "a rehearsal has deleted a later one"
        if keep:
            assert len(self.location.files) - len(pruned.diverged) <= keep + keep_daily

    @rule()
    def bootstrap_empty(self):
        self.clusters.append(Cluster(next(self.lineages), self.now))

    @precondition(lambda self: self.location.files)
    @rule(steps_back=st.integers(0, 3))
    def restore(self, steps_back):
        backups = list_backups(self.location)
        restored = backups[max(0, len(backups) - 1 - steps_back)]
        self.clusters.append(Cluster(next(self.lineages), self.now, restored.header.time_ms))

    @invariant()
    def only_the_latest_backup_is_chosen(self):
        backups = list_backups(self.location)
        if backups and (chosen := choose_newest(backups)):
            assert chosen.name == max(self.location.files, key=self.saved_at.__getitem__)


TestSite = Site.TestCase
TestSite.settings = settings(max_examples=30, stateful_step_count=25, deadline=None)
