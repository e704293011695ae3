"""Leadership transfer (thesis §3.10).

The leader stops accepting proposals and brings the *transferee*, its chosen successor, up to date.
It then sends TimeoutNow, which makes the transferee start an election without waiting for a
timeout. If the transfer takes too long, the leader aborts it and accepts proposals again.
"""

from ..messages.peer import NOBODY, TimeoutNow, TransferLeader
from . import timeouts
from .state.record import Raft, Refusal, Role, header, send


def transfer_leader(raft: Raft, target: int) -> Refusal | None:
    """Start a leadership transfer to `target`. A follower forwards the request to its leader.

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
    """Send TimeoutNow if a transfer is in progress and the transferee's log has caught up."""
    progress = raft.progress.get(raft.transferee)
    if progress is None or progress.match_index != raft.log.last_index:
        return
    # TimeoutNow can be delayed for any length of time, and voters ignore the leader's lease in the
    # election that it triggers. Lease reads are therefore unsafe for the rest of this term.
    raft.lease_disabled = True
    send(raft, TimeoutNow(*header(raft, raft.transferee)))


def hand_over_to_successor(raft: Raft) -> None:
    """Ask the most up-to-date follower to start an election now, by sending it TimeoutNow.

    Unlike a normal leadership transfer, this does not wait for the follower to catch up.
    """
    successor = best_successor(raft)
    assert successor != NOBODY, "no active voter to hand leadership to"
    send(raft, TimeoutNow(*header(raft, successor)))


def on_tick(raft: Raft) -> None:
    """Advance the transfer timer by one tick, and abort the transfer if it has timed out."""
    if not raft.transferee:
        return
    raft.transfer_elapsed += 1
    if raft.transfer_elapsed >= timeouts.for_writes(raft, raft.config.transfer_ticks_max):
        abort(raft)


def abort(raft: Raft) -> None:
    """Cancel any transfer in progress, so that proposals are accepted again."""
    raft.transferee = NOBODY
    raft.transfer_elapsed = 0


def best_successor(raft: Raft) -> int:
    """Choose the follower to transfer leadership to, or return `NOBODY` if there is none.

    The result is the recently active voter with the highest match index. The lowest ID breaks a
    tie.
    """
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
