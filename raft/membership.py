"""Cluster membership changes; a membership is in force as soon as it is in the log (§6, thesis §4).

A MEMBERSHIP entry holds the whole membership, not the difference. So the latest entry in the log is
in force, or else the snapshot's membership, and truncating the entry rolls the change back (M4).

A change of one voter is a single step, since the majorities before and after it overlap. Any larger
change goes through a joint membership, which the leader leaves as soon as it is committed.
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
    """How one server can change; a new server is always a learner first (M5)."""

    ADD_LEARNER = "add-learner"
    PROMOTE = "promote"
    DEMOTE = "demote"
    REMOVE = "remove"


class Change(NamedTuple):
    """A requested change of one server."""

    action: Action
    server: int


def changed(membership: Membership, changes: Sequence[Change]) -> Membership | Refusal:
    """The membership after these changes, joint if several voters change."""
    assert not membership.outgoing
    voters, learners = set(membership.voters), set(membership.learners)
    removed = set(membership.removed)
    for action, server in changes:
        refusal = _refusal(action, server, voters | learners, removed)
        if refusal:
            return refusal
        _change(action, server, voters, learners, removed)
    if (voters, learners) == (set(membership.voters), set(membership.learners)):
        return Refusal.NO_CHANGE
    if not voters:
        return Refusal.NO_VOTERS
    servers = voters | learners | set(membership.voters)
    if len(servers) > MEMBERS_MAX or len(removed) > REMOVED_MAX:
        return Refusal.TOO_MANY
    return _simple_or_joint(membership, voters, learners, removed)


def left(membership: Membership) -> Membership:
    """The membership that follows a joint one."""
    assert membership.outgoing
    learners = {*membership.learners, *membership.learners_next}
    return Membership(membership.voters, (), tuple(sorted(learners)), (), membership.removed)


def propose_membership(raft: Raft, changes: Sequence[Change]) -> ProposedAt | Refusal:
    """Append the changed membership; refused while another change is not committed (M4)."""
    refusal = _check_can_change(raft)
    if refusal:
        return refusal
    membership = changed(raft.membership, changes)
    if isinstance(membership, Refusal):
        return membership
    if not all(_is_caught_up(raft, voter) for voter in membership.voters):
        return Refusal.NOT_CAUGHT_UP
    return append_own(raft, MEMBERSHIP, (encode_membership(membership),))


def leave_joint(raft: Raft) -> None:
    """The leader leaves a joint membership once it is committed, even if another leader began it.

    Not during a leadership transfer: the transferee may be campaigning already, would lack this
    entry, and lose. The next leader does it, or this one when the transfer has failed.
    """
    if raft.transferee:
        return
    index, membership = raft.memberships[-1]
    if membership.outgoing and index <= raft.commit_index:
        append_own(raft, MEMBERSHIP, (encode_membership(left(membership)),))


def append_own(raft: Raft, kind: int, payloads: Sequence[bytes]) -> ProposedAt:
    """The leader appends entries of its own term to its log (§5.3)."""
    assert raft.role is Role.LEADER
    first = raft.log.last_index + 1
    append(raft, [Entry(raft.current_term, kind, payload) for payload in payloads])
    return ProposedAt(raft.current_term, first, raft.log.last_index)


def append(raft: Raft, entries: Sequence[Entry]) -> None:
    """Append entries to the log; a membership among them is in force at once."""
    first = raft.log.last_index + 1
    raft.log.append(entries)
    for offset, entry in enumerate(entries):
        if entry.kind == MEMBERSHIP:
            raft.memberships.append((first + offset, decode_membership(entry.payload)))
            _update_progress(raft)


def truncate_from(raft: Raft, first: int) -> None:
    """Delete conflicting entries, their memberships, and the acknowledgements not sent yet."""
    assert first > raft.commit_index, "a committed entry never changes"
    raft.log.truncate_from(first)
    raft.writing_last = min(raft.writing_last, first - 1)
    while raft.memberships[-1][0] >= first:
        raft.memberships.pop()
    for key, message in list(raft.after_write.items()):
        if isinstance(message, AppendEntriesReply) and message.match_index >= first:
            del raft.after_write[key]  # it acknowledges entries that are gone


def memberships_in(base: Snapshot, entries: Sequence[Entry]) -> list[tuple[int, Membership]]:
    """All memberships of a log, beginning with the one of its base."""
    first = base.last_included_index + 1
    return [(base.last_included_index, base.membership)] + [
        (index, decode_membership(entry.payload))
        for index, entry in enumerate(entries, first)
        if entry.kind == MEMBERSHIP
    ]


def membership_at(raft: Raft, index: int) -> Membership:
    """The latest membership up to index."""
    return next(found for at, found in reversed(raft.memberships) if at <= index)


def compact_to(raft: Raft, index: int) -> None:
    """Drop memberships before index that no truncation can bring back."""
    keep = max(at for at, _ in raft.memberships if at <= index)
    raft.memberships = [(at, found) for at, found in raft.memberships if at >= keep]


def restart_from(raft: Raft, snapshot: Snapshot) -> None:
    """A snapshot replaced the log: its membership is the only one."""
    raft.memberships = [(snapshot.last_included_index, snapshot.membership)]


def is_promotable(raft: Raft) -> bool:
    """Whether this server may campaign: a voter of the latest or of the last committed membership.

    A leader that removed itself may be the only server that holds this entry. Until the entry is
    committed it must be able to lead, without counting its own vote (thesis §4.2.2, Figure 4.6).
    """
    in_force = raft.membership
    if raft.server_id in in_force.voters or raft.server_id in in_force.outgoing:
        return True
    committed = membership_at(raft, raft.commit_index)
    return raft.server_id in committed.voters or raft.server_id in committed.outgoing


def has_unapplied_change(raft: Raft) -> bool:
    """Whether a committed membership has not been applied here yet."""
    return any(raft.last_applied < at <= raft.commit_index for at, _ in raft.memberships)


def quorum_index(raft: Raft) -> int:
    """The highest index that a majority holds durably; both majorities, if joint."""
    membership = raft.membership
    return joint_committed_index(membership.voters, membership.outgoing, match_indexes(raft))


def _check_can_change(raft: Raft) -> Refusal | None:
    if raft.role is not Role.LEADER:
        return Refusal.NOT_LEADER
    if raft.transferee:
        return Refusal.TRANSFERRING
    if raft.log.term_at(raft.commit_index) != raft.current_term:
        return Refusal.NOT_READY  # M1: the bug in single-server changes that Ongaro found in 2015
    if raft.memberships[-1][0] > raft.commit_index or raft.membership.outgoing:
        return Refusal.CHANGE_PENDING
    return None


def _is_caught_up(raft: Raft, voter: int) -> bool:
    """M5: as a voter, a learner that lags or does not answer would stall every commit."""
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


def _refusal(action: Action, server: int, known: set[int], removed: set[int]) -> Refusal | None:
    if not 0 < server <= INTEGER_MAX:
        return Refusal.INVALID_ID
    if action is Action.REMOVE:
        return None  # removing an absent server is no error
    if server in removed:
        return Refusal.REMOVED_ID  # M6
    if action is not Action.ADD_LEARNER and server not in known:
        return Refusal.UNKNOWN_SERVER
    return None


def _change(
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
    """A voter that is demoted in a joint membership becomes a learner when that is left."""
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
    """The leader tracks the progress of all members and of itself, and of no other server."""
    if raft.role is not Role.LEADER:
        return
    raft.lease_until = 0  # another majority granted it (R2)
    servers = raft.membership.servers() | {raft.server_id}
    for server in list(raft.progress):
        if server not in servers:
            del raft.progress[server]
    for server in servers:
        if server not in raft.progress:
            # A new member counts as active: the next quorum check must not fail because of it.
            raft.progress[server] = Progress(raft.log.last_index, recent_active=True)
