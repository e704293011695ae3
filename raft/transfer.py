"""Leadership transfer (thesis §3.10).

The leader stops accepting proposals, brings the transferee up to date, and sends it TimeoutNow. If
the transfer times out, the leader resumes accepting proposals.
"""

from ..messages.peer import NOBODY, TimeoutNow, TransferLeader
from .state.record import Raft, Refusal, Role, header, send


def transfer_leader(raft: Raft, target: int) -> Refusal | None:
    """Start transferring leadership to `target`. A follower forwards this to its leader.

    Returns:
        None if the transfer was started or forwarded, otherwise the reason it was refused. Watch
        `Ready.soft_state` for the outcome.
    """
    if raft.role is not Role.LEADER:
        return _forward_to_leader(raft, target)
    if target == raft.server_id or target not in raft.membership.voters:
        return Refusal.NOT_A_VOTER
    if raft.transferee == target:
        return None  # already in progress; a repeated request does not extend the deadline
    raft.transferee = target
    raft.transfer_elapsed = 0
    try_timeout_now(raft)
    return None


def on_transfer_leader(raft: Raft, message: TransferLeader) -> None:
    """Handle a transfer request forwarded by a follower. There is no reply."""
    if raft.role is Role.LEADER:
        transfer_leader(raft, message.transferee)


def try_timeout_now(raft: Raft) -> None:
    """Send TimeoutNow to the transferee if its log is up to date."""
    progress = raft.progress.get(raft.transferee)
    if progress is None or progress.match_index != raft.log.last_index:
        return
    # This message can be delayed arbitrarily, and the election it triggers overrides leases. No
    # lease is safe for the rest of the term.
    raft.lease_disabled = True
    send(raft, TimeoutNow(*header(raft, raft.transferee)))


def hand_over_to_successor(raft: Raft) -> None:
    """Ask the most up-to-date follower to start an election now, by sending it TimeoutNow.

    Unlike a normal leadership transfer, this does not wait for the follower to catch up.
    """
    successor = best_successor(raft)
    assert successor != NOBODY, "a commit implies at least one active follower"
    send(raft, TimeoutNow(*header(raft, successor)))


def on_tick(raft: Raft) -> None:
    """Abort a transfer that has timed out."""
    if not raft.transferee:
        return
    raft.transfer_elapsed += 1
    if raft.transfer_elapsed >= raft.config.transfer_ticks_max:
        abort(raft)


def abort(raft: Raft) -> None:
    """Cancel any transfer in progress, so that proposals are accepted again."""
    raft.transferee = NOBODY
    raft.transfer_elapsed = 0


def best_successor(raft: Raft) -> int:
    """Return the active voter with the highest match index, or NOBODY if there is none."""
    candidates = [
        (progress.match_index, -server, server)
        for server, progress in raft.progress.items()
        if server != raft.server_id and server in raft.membership.voters and progress.recent_active
    ]
    return max(candidates)[2] if candidates else NOBODY


def _forward_to_leader(raft: Raft, target: int) -> Refusal | None:
    if raft.leader_id == NOBODY:
        return Refusal.NOT_LEADER
    send(raft, TransferLeader(*header(raft, raft.leader_id), target))
    return None
