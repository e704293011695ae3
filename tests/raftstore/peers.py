"""Builds replicas whose followers are played by the test."""

from random import Random

from kvorum.messages.local import Applied, Propose
from kvorum.messages.payload import Payload, encode_payload
from kvorum.messages.peer import (
    SYSTEM_REGION,
    AppendEntriesReply,
    HardState,
    Membership,
    PreVoteReply,
    RequestVoteReply,
    Snapshot,
)
from kvorum.raft.core import start
from kvorum.raft.state.record import PersistentState, RaftConfig, Role
from kvorum.raftstore.peer import Peer
from tests.raftstore.log_writer import settle

CONFIG = RaftConfig(log_trailing_entries=0)
MEMBER_CHANGE = Propose(
    SYSTEM_REGION, 7, encode_payload(Payload(1, 50, 0, ())), changes_members=True
)


def new_peer(voters=(1,), entries=(), applied=0):
    """Start server 1 from a disk that contains these entries."""
    base = Snapshot(0, 0, Membership(voters))
    saved = PersistentState(HardState(1 if entries else 0, 0, applied), base, entries, applied)
    return Peer(start(0, 1, CONFIG, Random(1), saved), 10)


def idle_leader(voters):
    """Return a leader whose followers have its whole log, which it has applied."""
    peer = new_peer(voters)
    while peer.raft.role is Role.FOLLOWER:
        peer.tick()
    settle(peer)
    for reply in PreVoteReply, RequestVoteReply:
        for server in voters[1:]:
            peer.on_remote(reply(0, server, 1, peer.raft.current_term, vote_granted=True))
        settle(peer)
    acknowledge(peer, *voters[1:])
    settle(peer)
    peer.on_local(Applied(SYSTEM_REGION, 1))
    return peer


def acknowledge(leader, *servers: int):
    for server in servers:
        leader.on_remote(
            AppendEntriesReply(0, server, 1, 1, True, leader.raft.log.last_index, 0, 0)
        )
