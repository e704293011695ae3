"""Leadership transfer (thesis §3.10): stop proposals, bring the transferee up to date, TimeoutNow.

A transfer has a deadline (M9): after it the old leader goes on and accepts proposals again.
"""

from ..messages.peer import NOBODY, TimeoutNow, TransferLeader
from .state.record import Raft, Refusal, Role, header, send


def transfer_leader(raft: Raft, target: int) -> Refusal | None:
    """Transfer leadership to target; a follower forwards the request to its leader."""
    if raft.role is not Role.LEADER:
        return _forward_to_leader(raft, target)
    if target == raft.server_id or target not in raft.membership.voters:
        return Refusal.NOT_A_VOTER
    if raft.transferee == target:
        return None  # in progress; asking again does not move the deadline
    raft.transferee = target
    raft.transfer_elapsed = 0
    try_timeout_now(raft)
    return None


def on_transfer_leader(raft: Raft, message: TransferLeader) -> None:
    """A follower forwards a user's request; a refusal is not answered, users see the leader."""
    if raft.role is Role.LEADER:
        transfer_leader(raft, message.transferee)


def try_timeout_now(raft: Raft) -> None:
    """Let the transferee campaign as soon as it holds the leader's whole log."""
    progress = raft.progress.get(raft.transferee)
    if progress is None or progress.match_index != raft.log.last_index:
        return
    # This message may arrive at any later time and make voters elect another leader although they
    # hear this one, so no lease is safe for the rest of this term (R2).
    raft.lease_disabled = True
    send(raft, TimeoutNow(*header(raft, raft.transferee)))


def hand_over_to_successor(raft: Raft) -> None:
    """Let the best successor campaign at once, although it may lack uncommitted entries."""
    successor = best_successor(raft)
    assert successor != NOBODY, "the follower that completed the majority has just answered"
    send(raft, TimeoutNow(*header(raft, successor)))


def on_tick(raft: Raft) -> None:
    """Give up a transfer that has passed its deadline (M9)."""
    if not raft.transferee:
        return
    raft.transfer_elapsed += 1
    if raft.transfer_elapsed >= raft.config.transfer_ticks_max:
        abort(raft)


def abort(raft: Raft) -> None:
    """Give up the transfer; the leader accepts proposals again."""
    raft.transferee = NOBODY
    raft.transfer_elapsed = 0


def best_successor(raft: Raft) -> int:
    """The voter with the highest match index among those that answer; NOBODY if there is none."""
    heard = [
        (progress.match_index, -server, server)
        for server, progress in raft.progress.items()
        if server != raft.server_id and server in raft.membership.voters and progress.recent_active
    ]
    return max(heard)[2] if heard else NOBODY


def _forward_to_leader(raft: Raft, target: int) -> Refusal | None:
    if raft.leader_id == NOBODY:
        return Refusal.NOT_LEADER
    send(raft, TransferLeader(*header(raft, raft.leader_id), target))
    return None
