"""The append-only record of every entry that any server has committed."""

from bisect import bisect_left
from collections import Counter

from ...messages.codec import decode_membership
from ...messages.peer import COMMAND, MEMBERSHIP, Entry, Membership, Snapshot
from ..core.machine import digest_after


class History:
    """The simulation's global record of all committed log entries.

    For each index, it also records the expected state machine digest and the membership.
    """

    def __init__(self, membership: Membership, stats: Counter[str]) -> None:
        self.entries: list[Entry | None] = [None]  # nothing is at index 0
        self.terms = [0]
        self.committed_in = [0]  # the committing leader's term, which never decreases
        self.digests = [0]
        self.memberships = [(0, membership)]
        self.last_index = 0
        self.payloads: set[bytes] = set()
        self._stats = stats

    def extend(self, entry: Entry, leader_term: int) -> None:
        """Record a newly committed entry.

        Fail on a duplicate command or an illegal membership change.
        """
        assert leader_term >= self.committed_in[-1], "commit: by a deposed leader"
        self.last_index += 1
        if entry.kind == COMMAND:
            assert entry.payload not in self.payloads, f"exactly once: {entry.payload!r} again"
            self.payloads.add(entry.payload)
        elif entry.kind == MEMBERSHIP:
            membership = decode_membership(entry.payload)
            check_step(self.memberships[-1][1], membership)
            self._count_step(self.memberships[-1][1], membership)
            self.memberships.append((self.last_index, membership))
        self.entries.append(entry)
        self.terms.append(entry.term)
        self.committed_in.append(leader_term)
        self.digests.append(digest_after(self.digests[-1], entry))

    def last_before(self, term: int) -> int:
        """Return the last index that was committed in a term earlier than `term`.

        The leader of `term` must have all entries up to that index (Leader Completeness).
        """
        return bisect_left(self.committed_in, term) - 1

    def membership_at(self, index: int) -> tuple[int, Membership]:
        """Return the last committed `(index, membership)` at or before `index`."""
        return next(item for item in reversed(self.memberships) if item[0] <= index)

    def check_base(self, base: Snapshot) -> None:
        """Assert that a log is compacted only up to a committed entry.

        The term and membership in `base` must match the committed history at that index.
        """
        self._check_committed(base)
        index, membership = self.membership_at(base.last_included_index)
        # The initial membership is not in the log, so a server that joined later may not know it.
        valid = membership == base.membership or (index == 0 and base.membership == Membership())
        assert valid, f"compaction: wrong membership at {base.last_included_index}"

    def check_snapshot(self, snapshot: Snapshot) -> None:
        """Assert that a snapshot ends at a committed entry, with matching term and membership."""
        self._check_committed(snapshot)
        _, membership = self.membership_at(snapshot.last_included_index)
        valid = membership == snapshot.membership
        assert valid, f"snapshot: wrong membership at {snapshot.last_included_index}"

    def _check_committed(self, snapshot: Snapshot) -> None:
        index, term, _ = snapshot
        assert index <= self.last_index, f"compaction: {index} is not committed"
        assert self.terms[index] == term, f"compaction: {index} was committed in another term"

    def _count_step(self, old: Membership, new: Membership) -> None:
        self._stats["memberships"] += 1
        if new.outgoing:
            self._stats["joint memberships"] += 1
        if old.outgoing:
            self._stats["joint memberships left"] += 1
        if set(new.voters) & set(old.learners):
            self._stats["promotions"] += 1
        if (set(new.learners) | set(new.learners_next)) & set(old.voters):
            self._stats["demotions"] += 1


def check_step(old: Membership, new: Membership) -> None:
    """Assert that going from `old` to `new` is a legal single membership change (thesis §4)."""
    dropped = old.servers() - new.servers()
    assert set(old.removed) <= set(new.removed), "membership: a removed ID was dropped"
    assert dropped <= set(new.removed), "membership: a server left without being marked removed"
    assert not new.servers() & set(old.removed), "membership: a removed server came back"
    assert set(new.voters) <= old.servers(), "membership: a new voter was never a learner"
    if old.outgoing:
        learners = set(old.learners) | set(old.learners_next)
        assert not new.outgoing, "membership: joint after joint"
        assert new.voters == old.voters, "membership: ending joint consensus changed voters"
        assert set(new.learners) == learners, "membership: ending joint consensus changed learners"
    elif new.outgoing:
        assert new.outgoing == old.voters, "membership: outgoing differs from the old voters"
    else:
        changed = set(new.voters) ^ set(old.voters)
        assert len(changed) <= 1, "membership: two voters changed without joint consensus"
