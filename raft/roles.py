"""Role changes: they happen only here, along one table (Figure 4)."""

from ..messages.peer import NOBODY, NOOP
from . import membership, reads, transfer
from .state.progress import Progress
from .state.record import Raft, Role

LEGAL = {
    Role.FOLLOWER: {Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE},
    Role.PRE_CANDIDATE: {Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE},
    Role.CANDIDATE: {Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER},
    Role.LEADER: {Role.FOLLOWER},
}


def become_follower(raft: Raft, term: int, leader_id: int) -> None:
    """Follow leader_id, or NOBODY while it is unknown; a new term starts without a vote."""
    assert term >= raft.current_term
    is_waiting = raft.role is Role.FOLLOWER and term > raft.current_term
    waited, timeout = raft.election_elapsed, raft.election_timeout
    if term > raft.current_term:
        raft.current_term = term
        raft.voted_for = NOBODY
    _become(raft, Role.FOLLOWER, leader_id)
    if is_waiting:
        # A later term alone does not restart the timeout; only a leader or a granted vote does
        # (§5.2). Else a candidate that cannot win but is always the first would block all others.
        raft.election_elapsed, raft.election_timeout = waited, timeout


def reset_to_follower(raft: Raft) -> None:
    """Step down, give up a campaign, or forget the leader; this term's leader will be heard."""
    become_follower(raft, raft.current_term, NOBODY)


def become_pre_candidate(raft: Raft) -> None:
    """Ask whether a campaign could win, without raising the term or voting (thesis §9.6)."""
    _become(raft, Role.PRE_CANDIDATE, NOBODY)
    raft.votes = {raft.server_id: True}


def become_candidate(raft: Raft) -> None:
    """Raise the term and vote for this server; the vote counts when it is durable (D1)."""
    raft.current_term += 1
    raft.voted_for = raft.server_id
    _become(raft, Role.CANDIDATE, NOBODY)
    raft.votes = {}


def become_leader(raft: Raft) -> None:
    """Lead this term, and begin it with a no-op entry (§8, M1)."""
    assert raft.voted_for == raft.server_id and raft.hard_state_is_durable
    _become(raft, Role.LEADER, raft.server_id)
    for server in raft.membership.servers() | {raft.server_id}:
        raft.progress[server] = Progress(raft.log.last_index + 1)
    raft.progress[raft.server_id].match_index = raft.log.stable_index
    membership.append_own(raft, NOOP, (b"",))
    raft.heartbeat_elapsed = 0
    reads.broadcast_heartbeat(raft)


def _become(raft: Raft, role: Role, leader_id: int) -> None:
    assert role in LEGAL[raft.role]
    if role is not raft.role or leader_id != raft.leader_id:
        reads.abandon(raft)
    transfer.abort(raft)
    raft.role = role
    raft.leader_id = leader_id
    raft.votes = {}
    raft.progress = {}
    raft.election_elapsed = 0
    ticks_min, ticks_max = raft.config.election_ticks_min, raft.config.election_ticks_max
    raft.election_timeout = raft.random.randrange(ticks_min, ticks_max)
