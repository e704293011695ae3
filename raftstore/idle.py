"""How long a Raft thread may sleep: ticks that only count are handed in later, all together.

Without this, an idle node would wake a thread at each tick to find nothing to do.
"""

from ..raft.state.record import LEADER, Raft, Role


def idle_ticks(raft: Raft) -> int:
    """How many of the next ticks do nothing if no message arrives before; 0 when in doubt."""
    if raft.writing is not None or raft.after_write:
        return 0
    if raft.role is LEADER and not _waits_for_followers(raft):
        return max(0, _ticks_until_heartbeat(raft) - 1)
    if raft.role is Role.FOLLOWER and not raft.forwarded and not raft.reads_to_forward:
        return max(0, raft.election_timeout - raft.election_elapsed - 1)
    return 0


def _waits_for_followers(raft: Raft) -> bool:
    """Whether a tick may have to send something again, or give something up."""
    if raft.log.last_index > raft.commit_index or raft.read_rounds or raft.reads_waiting:
        return True
    if raft.transferee or raft.membership.outgoing:
        return True
    return any(progress.install for progress in raft.progress.values())


def _ticks_until_heartbeat(raft: Raft) -> int:
    """Ticks until the leader sends heartbeats or checks that a majority still answers."""
    config = raft.config
    heartbeat = config.heartbeat_ticks - raft.heartbeat_elapsed
    return min(heartbeat, config.election_ticks_max - raft.election_elapsed)
