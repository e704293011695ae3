"""Timeouts that follow the speed of the servers (§5.6).

Raft makes progress only while a round of messages takes much less than an election timeout. The
driver measures how long things take, and reports that as `Delays`. A timeout then allows twice the
time of whatever it waits for. Without delays, every timeout has its configured value.

Heartbeats never wait for a disk, so slow disks do not postpone the detection of a failed leader.
They lengthen only the election that follows, in which the candidate and its voters must write.

None of this affects safety. Leader leases always use the configured minimum.
"""

from .state.record import NO_DELAYS, Raft

MARGIN = 2
"""How many times longer than measured a round trip or a write may take before a timeout."""


def for_messages(raft: Raft, ticks: int) -> int:
    """Lengthen a configured timeout that waits only for messages."""
    config = raft.config
    shortest = min(MARGIN * raft.delays.round_trip, config.delay_ticks_max // 2)
    return max(ticks, ticks * shortest // config.election_ticks_min)


def for_writes(raft: Raft, ticks: int) -> int:
    """Lengthen a configured timeout that waits for this server's disk, and then for a quorum's."""
    writes = MARGIN * (raft.delays.own_write + raft.delays.quorum_write)
    return for_messages(raft, ticks) + min(writes, raft.config.delay_ticks_max)


def election_timeout(raft: Raft) -> int:
    """Return the value of `election_elapsed` at which this server starts an election."""
    if raft.delays is NO_DELAYS:
        return raft.election_timeout
    if raft.awaits_election:
        return for_writes(raft, raft.election_timeout)
    is_slower = raft.delays.own_write > MARGIN * raft.delays.quorum_write
    head_start = raft.config.election_ticks_max if is_slower else 0  # for a faster candidate
    return for_messages(raft, raft.election_timeout + head_start)


def quorum_timeout(raft: Raft) -> int:
    """Return how long a leader waits for a sign of life from a follower."""
    return for_messages(raft, raft.config.election_ticks_max)


def disk_stall(raft: Raft) -> int:
    """Return how long a write must take for this server's disk to count as stalled.

    A disk that is only as slow as the others is not stalled.
    """
    return max(raft.config.disk_stall_ticks_max, MARGIN * raft.delays.quorum_write)
