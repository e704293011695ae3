"""Clusters back up into one location, and are copied, rolled back, emptied and restored.

The test knows which writes each file has, and judges pruning and choosing by that alone.
"""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import ExitStack
from copy import deepcopy
from datetime import UTC, datetime, timedelta
from io import BytesIO
from itertools import count
from typing import NamedTuple
from unittest.mock import patch

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from kvorum.backup import catalog
from kvorum.backup.catalog import choose_newest, list_backups
from kvorum.backup.file import BackupHeader
from kvorum.messages import backup_list
from tests.backup.files import Cluster, write

START = datetime(2030, 1, 1, tzinfo=UTC)
INDEXES = st.integers(0, 5)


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


class Saved(NamedTuple):
    header: BackupHeader
    writes: frozenset[int]
    cuts: tuple[datetime, ...]  # of all the backups that it descends from, and its own


class Node(Cluster):
    """A cluster that also knows its writes, and forgets none of its backups."""

    writes = frozenset[int]()
    cuts: tuple[datetime, ...] = ()

    @classmethod
    def restored_from(cls, saved: Saved) -> Node:
        node = cls("aa", saved.header.restored_list)
        node.writes = saved.writes
        node.cuts = saved.cuts
        return node


class Site(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.location = MemoryLocation()
        self.now = START
        self.write_ids = count()
        self.nodes = [Node()]
        self.disk_image = Node()
        self.saved: dict[str, Saved] = {}
        self.has_branched = False
        self.exits = ExitStack()

    @initialize(memory=st.sampled_from([3, backup_list.LATEST_MAX]))
    def limit_the_list(self, memory):
        self.memory = memory
        for module in backup_list, catalog:
            self.exits.enter_context(patch.object(module, "LATEST_MAX", memory))

    def teardown(self):
        self.exits.close()

    def cut(self, node: Node) -> Saved:
        self.now += timedelta(hours=7)
        node.writes |= {next(self.write_ids)}
        node.cuts += (self.now,)
        return Saved(node.cut(self.now.isoformat()), node.writes, node.cuts)

    def replace(self, index: int, node: Node) -> None:
        self.has_branched = True
        self.nodes[index % len(self.nodes)] = node

    def supersedes(self, new: Saved, old: Saved) -> bool:
        """Whether `new` has all writes of `old`, or `old` is of a branch abandoned long ago."""
        later_cuts = [time for time in new.cuts[:-1] if time > old.header.time]
        is_abandoned = new.cuts[0] == old.cuts[0] and len(later_cuts) >= self.memory
        return old.writes <= new.writes or is_abandoned

    def most_branches_in_a_day(self, names: Iterable[str]) -> int:
        by_day = defaultdict(list)
        for name in names:
            by_day[self.saved[name].header.time.date()].append(self.saved[name].writes)
        return max(
            sum(not any(writes < other for other in day) for writes in day)
            for day in by_day.values()
        )

    @rule(index=INDEXES, runs=st.integers(1, 3), keep=st.integers(0, 3), days=st.integers(0, 2))
    def back_up(self, index, runs, keep, days):
        for _ in range(runs):
            saved = self.cut(self.nodes[index % len(self.nodes)])
            new = write(self.location, saved.header)
            self.saved[new.name] = saved

            pruned = new.prune(keep, days)

            assert new.name in self.location.files
            assert all(self.supersedes(saved, self.saved[name]) for name in pruned.deleted)
            assert not any(self.saved[name].writes <= saved.writes for name in pruned.diverged)
            if keep:
                older = self.location.files.keys() - pruned.diverged
                assert len(older) <= keep + days * self.most_branches_in_a_day(older)

    @rule(index=INDEXES)
    def fail_after_the_cut(self, index):
        self.cut(self.nodes[index % len(self.nodes)])

    @precondition(lambda self: self.location.files)
    @rule(index=INDEXES)
    def lose_the_site(self, index):
        if newest := choose_newest(list_backups(self.location)):
            self.nodes[index % len(self.nodes)] = Node.restored_from(self.saved[newest.name])

    @rule(index=INDEXES)
    def copy(self, index):
        self.has_branched = True
        self.nodes.append(deepcopy(self.nodes[index % len(self.nodes)]))

    @rule(index=INDEXES)
    def take_a_disk_image(self, index):
        self.disk_image = deepcopy(self.nodes[index % len(self.nodes)])

    @rule(index=INDEXES)
    def roll_back(self, index):
        self.replace(index, deepcopy(self.disk_image))

    @rule(index=INDEXES)
    def bootstrap_empty(self, index):
        self.replace(index, Node())

    @precondition(lambda self: self.location.files)
    @rule(index=INDEXES, file=INDEXES)
    def restore_any_file(self, index, file):
        names = list(self.location.files)
        self.replace(index, Node.restored_from(self.saved[names[file % len(names)]]))

    @rule(index=INDEXES)
    def restore_another_clusters_file(self, index):
        staging = Node("bb")
        *_, saved = (self.cut(staging) for _ in range(5))
        self.replace(index, Node.restored_from(saved))

    @precondition(lambda self: self.location.files)
    @invariant()
    def a_restore_loses_no_saved_write_and_asks_only_with_a_reason(self):
        if chosen := choose_newest(list_backups(self.location)):
            others = map(self.saved.__getitem__, self.location.files)
            assert all(self.supersedes(self.saved[chosen.name], other) for other in others)
        else:
            assert self.has_branched


TestSite = Site.TestCase
TestSite.settings = settings(max_examples=40, stateful_step_count=25, deadline=None)
