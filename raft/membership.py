"""Membership changes (§6, thesis §4).

A membership takes effect as soon as it is appended to the log, not when it commits. Each
MEMBERSHIP entry holds the complete membership rather than a delta, so the current one is the
latest in the log (or the snapshot's), and truncating an entry rolls its change back.

Adding or removing one voter takes a single step, because the old and new majorities overlap. A
larger change uses joint consensus, which the leader exits as soon as the joint entry commits.
"""

from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

from ..messages.codec import (
    INTEGER_MAX,
    MEMBERS_MAX,
    REMOVED_MAX,
    decode_membership,
    encode_membership,
)
from ..messages.peer import MEMBERSHIP, AppendEntriesReply, Entry, Membership, Snapshot
from .state.progress import Progress, ProgressState
from .state.quorum import joint_committed_index
from .state.record import ProposedAt, Raft, Refusal, Role, match_indexes


class Action(Enum):
    """The kinds of membership change. A new server always starts as a learner."""

    ADD_LEARNER = "add-learner"
    PROMOTE = "promote"
    DEMOTE = "demote"
    REMOVE = "remove"


class Change(NamedTuple):
    """One membership change, such as adding, promoting or removing a server."""

    action: Action
    server: int


def apply_changes(membership: Membership, changes: Sequence[Change]) -> Membership | Refusal:
    """Compute the membership that results from `changes`, without modifying any state.

    Returns:
        The new membership, which is joint if more than one voter changes, or the reason the
        changes are invalid.
    """
    assert not membership.outgoing
    voters, learners = set(membership.voters), set(membership.learners)
    removed = set(membership.removed)
    for action, server in changes:
        refusal = _validate_change(action, server, voters | learners, removed)
        if refusal:
            return refusal
        _apply_change(action, server, voters, learners, removed)
    if (voters, learners) == (set(membership.voters), set(membership.learners)):
        return Refusal.NO_CHANGE
    if not voters:
        return Refusal.NO_VOTERS
    servers = voters | learners | set(membership.voters)
    if len(servers) > MEMBERS_MAX or len(removed) > REMOVED_MAX:
        return Refusal.TOO_MANY
    return _simple_or_joint(membership, voters, learners, removed)


def after_joint(membership: Membership) -> Membership:
    """Return the final membership that replaces a joint one (C_new in the paper)."""
    assert membership.outgoing
    learners = {*membership.learners, *membership.learners_next}
    return Membership(membership.voters, (), tuple(sorted(learners)), (), membership.removed)


def propose_membership(raft: Raft, changes: Sequence[Change]) -> ProposedAt | Refusal:
    """Append a membership change to the leader's log.

    Only one change may be in progress, and a learner must have caught up before it is promoted.

    Returns:
        The position of the new entry, or the reason the change was refused.
    """
    refusal = _check_can_change(raft)
    if refusal:
        return refusal
    membership = apply_changes(raft.membership, changes)
    if isinstance(membership, Refusal):
        return membership
    if not all(_is_caught_up(raft, voter) for voter in membership.voters):
        return Refusal.NOT_CAUGHT_UP
    return append_own(raft, MEMBERSHIP, (encode_membership(membership),))


def leave_joint(raft: Raft) -> None:
    """Leave joint consensus by appending C_new, if the joint membership has committed.

    Nothing is appended during a leadership transfer. The transferee may already be campaigning, and
    would lose the election if its log lacked the new entry. The next leader appends C_new instead,
    or this leader does if the transfer fails.
    """
    if raft.transferee:
        return
    index, membership = raft.memberships[-1]
    if membership.outgoing and index <= raft.commit_index:
        append_own(raft, MEMBERSHIP, (encode_membership(after_joint(membership)),))


def append_own(raft: Raft, kind: int, payloads: Sequence[bytes]) -> ProposedAt:
    """Append new entries to the leader's own log, in its current term (§5.3)."""
    assert raft.role is Role.LEADER
    first = raft.log.last_index + 1
    append(raft, [Entry(raft.current_term, kind, payload) for payload in payloads])
    return ProposedAt(raft.current_term, first, raft.log.last_index)


def append(raft: Raft, entries: Sequence[Entry]) -> None:
    """Append entries to the log. Membership entries take effect immediately."""
    first = raft.log.last_index + 1
    raft.log.append(entries)
    for offset, entry in enumerate(entries):
        if entry.kind == MEMBERSHIP:
            raft.memberships.append((first + offset, decode_membership(entry.payload)))
            _update_progress(raft)


def truncate_from(raft: Raft, first: int) -> None:
    """Delete the log entries from index `first` to the end.

    Membership changes in those entries are rolled back. Queued acknowledgements of those entries
    are dropped.
    """
    assert first > raft.commit_index, "cannot truncate a committed entry"
    raft.log.truncate_from(first)
    raft.writing_last = min(raft.writing_last, first - 1)
    while raft.memberships[-1][0] >= first:
        raft.memberships.pop()
    for key, message in list(raft.after_write.items()):
        if isinstance(message, AppendEntriesReply) and message.match_index >= first:
            del raft.after_write[key]  # it would acknowledge deleted entries


def memberships_in(base: Snapshot, entries: Sequence[Entry]) -> list[tuple[int, Membership]]:
    """List the memberships in a log, as `(index, membership)` pairs.

    The first pair comes from `base`, the snapshot that precedes the entries.
    """
    first = base.last_included_index + 1
    return [(base.last_included_index, base.membership)] + [
        (index, decode_membership(entry.payload))
        for index, entry in enumerate(entries, first)
        if entry.kind == MEMBERSHIP
    ]


def membership_at(raft: Raft, index: int) -> Membership:
    """Return the membership that was in effect at `index`."""
    return next(membership for since, membership in reversed(raft.memberships) if since <= index)


def compact_to(raft: Raft, index: int) -> None:
    """Trim the membership history when the log is compacted up to `index`.

    The membership in effect at `index` is kept, along with all later ones.
    """
    oldest_needed = max(since for since, _ in raft.memberships if since <= index)
    raft.memberships = [
        (since, membership) for since, membership in raft.memberships if since >= oldest_needed
    ]


def restart_from(raft: Raft, snapshot: Snapshot) -> None:
    """Replace the membership history with the membership stored in an installed snapshot."""
    raft.memberships = [(snapshot.last_included_index, snapshot.membership)]


def is_promotable(raft: Raft) -> bool:
    """Return whether this server may campaign for leadership.

    The server must be a voter in the latest membership or in the last committed one. A leader that
    removed itself may hold the only copy of the removal entry. That server must remain electable
    until the entry commits, although its own vote does not count (thesis §4.2.2, Figure 4.6).
    """
    current = raft.membership
    if raft.server_id in current.voters or raft.server_id in current.outgoing:
        return True
    committed = membership_at(raft, raft.commit_index)
    return raft.server_id in committed.voters or raft.server_id in committed.outgoing


def has_unapplied_change(raft: Raft) -> bool:
    """Return whether a committed membership change is still waiting to be applied."""
    return any(raft.last_applied < since <= raft.commit_index for since, _ in raft.memberships)


def quorum_index(raft: Raft) -> int:
    """Return the highest index that is durable on a majority (on both majorities, if joint)."""
    membership = raft.membership
    return joint_committed_index(membership.voters, membership.outgoing, match_indexes(raft))


def _check_can_change(raft: Raft) -> Refusal | None:
    if raft.role is not Role.LEADER:
        return Refusal.NOT_LEADER
    if raft.transferee:
        return Refusal.TRANSFERRING
    if raft.log.term_at(raft.commit_index) != raft.current_term:
        # Single-server changes are unsafe until the leader has committed an entry in its own
        # term (Ongaro, raft-dev mailing list, 2015).
        return Refusal.NOT_READY
    if raft.memberships[-1][0] > raft.commit_index or raft.membership.outgoing:
        return Refusal.CHANGE_PENDING
    return None


def _is_caught_up(raft: Raft, voter: int) -> bool:
    """Return whether server `voter` may be a voter in a proposed membership.

    The server must already be a voter, or be an active learner whose log has nearly caught up.
    Promoting a learner that lags far behind could stall commits.
    """
    if voter in raft.membership.voters:
        return True
    progress = raft.progress.get(voter)
    if (
        progress is None
        or not progress.recent_active
        or progress.state is not ProgressState.REPLICATE
    ):
        return False
    return raft.log.last_index - progress.match_index <= raft.config.promote_lag_entries_max


def _validate_change(
    action: Action, server: int, members: set[int], removed: set[int]
) -> Refusal | None:
    if not 0 < server <= INTEGER_MAX:
        return Refusal.INVALID_ID
    if action is Action.REMOVE:
        return None  # removing a non-member is a no-op
    if server in removed:
        return Refusal.REMOVED_ID
    if action is not Action.ADD_LEARNER and server not in members:
        return Refusal.UNKNOWN_SERVER
    return None


def _apply_change(
    action: Action, server: int, voters: set[int], learners: set[int], removed: set[int]
) -> None:
    if action is Action.ADD_LEARNER and server not in voters:
        learners.add(server)
    elif action is Action.PROMOTE:
        learners.discard(server)
        voters.add(server)
    elif action is Action.DEMOTE:
        voters.discard(server)
        learners.add(server)
    elif action is Action.REMOVE and server in voters | learners:
        voters.discard(server)
        learners.discard(server)
        removed.add(server)


def _simple_or_joint(
    old: Membership, voters: set[int], learners: set[int], removed: set[int]
) -> Membership:
    """Build the next membership, using joint consensus if more than one voter changes.

    During joint consensus, a voter that is being demoted to learner is listed in `learners_next`.
    """
    removed_ids = tuple(sorted(removed))
    if len(voters ^ set(old.voters)) <= 1:
        return Membership(tuple(sorted(voters)), (), tuple(sorted(learners)), (), removed_ids)
    learners_next = learners & set(old.voters)
    return Membership(
        tuple(sorted(voters)),
        old.voters,
        tuple(sorted(learners - learners_next)),
        tuple(sorted(learners_next)),
        removed_ids,
    )


def _update_progress(raft: Raft) -> None:
    """Update the leader's replication progress table after a membership change.

    Afterwards the table has one entry for each member, and one for the leader itself.
    """
    if raft.role is not Role.LEADER:
        return
    raft.lease_until = 0  # a majority of the previous membership granted the lease
    servers = raft.membership.servers() | {raft.server_id}
    for server in list(raft.progress):
        if server not in servers:
            del raft.progress[server]
    for server in servers:
        if server not in raft.progress:
            # Start as active, so that a new member cannot fail the next quorum check.
            raft.progress[server] = Progress(raft.log.last_index, recent_active=True)
