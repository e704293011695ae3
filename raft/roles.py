"""Role transitions (Figure 4). No other module changes a server's role."""

from ..messages.peer import NOBODY, NOOP
from . import membership, reads, transfer
from .state.progress import Progress
from .state.record import Raft, Role

TRANSITIONS = {
    Role.FOLLOWER: {Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE},
    Role.PRE_CANDIDATE: {Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE},
    Role.CANDIDATE: {Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER},
    Role.LEADER: {Role.FOLLOWER},
}


def become_follower(raft: Raft, term: int, leader_id: int) -> None:
    """Become a follower of `leader_id` (NOBODY if unknown). A higher term clears the vote."""
    assert term >= raft.current_term
    keep_timer = raft.role is Role.FOLLOWER and term > raft.current_term
    elapsed, timeout = raft.election_elapsed, raft.election_timeout
    if term > raft.current_term:
        raft.current_term = term
        raft.voted_for = NOBODY
    _become(raft, Role.FOLLOWER, leader_id)
    if keep_timer:
        # Only a leader or a granted vote resets the election timer, not a higher term (§5.2).
        # Otherwise a candidate that always times out first but cannot win would block all others.
        raft.election_elapsed, raft.election_timeout = elapsed, timeout


def reset_to_follower(raft: Raft) -> None:
    """Become a follower with no known leader, staying in the current term."""
    become_follower(raft, raft.current_term, NOBODY)


def become_pre_candidate(raft: Raft) -> None:
    """Start a pre-vote, which changes neither the term nor the vote (thesis §9.6)."""
    _become(raft, Role.PRE_CANDIDATE, NOBODY)
    raft.votes = {raft.server_id: True}


def become_candidate(raft: Raft) -> None:
    """Increment the term and vote for this server. The vote counts only once it is durable."""
    raft.current_term += 1
    raft.voted_for = raft.server_id
    _become(raft, Role.CANDIDATE, NOBODY)
    raft.votes = {}


def become_leader(raft: Raft) -> None:
    """Become leader, and append a no-op entry to commit the entries of earlier terms (§8)."""
    assert raft.voted_for == raft.server_id and raft.hard_state_is_durable
    _become(raft, Role.LEADER, raft.server_id)
    for server in raft.membership.servers() | {raft.server_id}:
        raft.progress[server] = Progress(raft.log.last_index + 1)
    raft.progress[raft.server_id].match_index = raft.log.stable_index
    membership.append_own(raft, NOOP, (b"",))
    raft.heartbeat_elapsed = 0
    reads.broadcast_heartbeat(raft)


def _become(raft: Raft, role: Role, leader_id: int) -> None:
    assert role in TRANSITIONS[raft.role]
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
