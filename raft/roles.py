"""Transitions between follower, pre-candidate, candidate and leader (Figure 4).

No other module changes a server's role. Every transition clears the votes received, the followers'
progress and any leadership transfer. Pending reads fail if the role or the leader changes.
"""

from ..messages.peer import COMMAND, NOBODY, NOOP
from . import membership, reads, transfer
from .state.progress import Progress
from .state.record import Raft, Role

TRANSITIONS = {
    Role.FOLLOWER: {Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE},
    Role.PRE_CANDIDATE: {Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE},
    Role.CANDIDATE: {Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER},
    Role.LEADER: {Role.FOLLOWER},
}
"""The roles that a server may enter from each role."""


def become_follower(raft: Raft, term: int, leader_id: int) -> None:
    """Become a follower of `leader_id` in `term`. Pass `NOBODY` if the leader is unknown.

    Moving to a higher term clears this server's vote.
    """
    assert term >= raft.current_term
    keep_timer = raft.role is Role.FOLLOWER and term > raft.current_term
    elapsed, timeout = raft.election_elapsed, raft.election_timeout
    if term > raft.current_term:
        raft.current_term = term
        raft.voted_for = NOBODY
        raft.awaits_election = True
    _become(raft, Role.FOLLOWER, leader_id)
    if keep_timer:
        # A higher term alone does not reset a follower's election timer (§5.2). If it did, a
        # candidate that always times out first but cannot win would keep every other server from
        # campaigning.
        raft.election_elapsed, raft.election_timeout = elapsed, timeout


def reset_to_follower(raft: Raft) -> None:
    """Become a follower with no known leader, staying in the current term."""
    become_follower(raft, raft.current_term, NOBODY)


def become_pre_candidate(raft: Raft) -> None:
    """Become a pre-candidate, without changing the term or the vote (thesis §9.6)."""
    _become(raft, Role.PRE_CANDIDATE, NOBODY)
    raft.votes = {raft.server_id: True}


def become_candidate(raft: Raft) -> None:
    """Become a candidate: increment the term and vote for this server (§5.2).

    The vote is not counted until it is durable; see `election.on_durable_vote`.
    """
    raft.current_term += 1
    raft.voted_for = raft.server_id
    raft.awaits_election = True
    _become(raft, Role.CANDIDATE, NOBODY)
    raft.votes = {}


def become_leader(raft: Raft) -> None:
    """Become leader, append a no-op entry and send the first heartbeats.

    Committing the no-op also commits all entries from earlier terms (§8).
    """
    assert raft.voted_for == raft.server_id and raft.hard_state_is_durable
    _become(raft, Role.LEADER, raft.server_id)
    raft.awaits_election = False
    for server in raft.membership.servers() | {raft.server_id}:
        raft.progress[server] = Progress(raft.log.last_index + 1)
    raft.progress[raft.server_id].match_index = raft.log.stable_index
    if raft.first_command is None:
        membership.append_own(raft, NOOP, (b"",))
    else:  # any entry of this term serves that purpose
        membership.append_own(raft, COMMAND, (raft.first_command,))
        raft.first_command = None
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
