"""Decodes the Raft messages that a node has recorded, as returned by `admin.raft_view()`."""

from typing import NamedTuple

from ...messages import peer
from ...messages.client import RECEIVED, ROLE_CHANGED, ROLES, SENT, TracedState, TraceRow
from ...messages.codec import TAGS
from ...messages.hello import node_of

__all__ = [
    "RECEIVED",
    "ROLES",
    "ROLE_CHANGED",
    "RPCS",
    "SENT",
    "Rpc",
    "TraceRow",
    "TracedState",
    "node_of",
]

_BOOLEAN_FIELDS = {"voteGranted", "success", "done", "leadershipTransfer"}


class Rpc(NamedTuple):
    """A type of Raft message, such as AppendEntries, as it appears in a node's message trace."""

    name: str
    fields: tuple[str, ...]  # the names of the traced values that follow the term
    is_reply: bool = False

    @property
    def is_election(self) -> bool:
        """Whether this message belongs to an election. Nodes record all of those."""
        return self.name in ("RequestVote", "PreVote", "TimeoutNow")

    def decode(self, values: TraceRow) -> dict[str, int]:
        """Return a dict from field name to value for one traced message of this type."""
        return {
            name: bool(value) if name in _BOOLEAN_FIELDS else value
            for name, value in zip(("term", *self.fields), values, strict=False)
        }


RPCS = {
    TAGS[peer.RequestVote]: Rpc(
        "RequestVote", ("lastLogIndex", "lastLogTerm", "leadershipTransfer")
    ),
    TAGS[peer.RequestVoteReply]: Rpc("RequestVote", ("voteGranted",), is_reply=True),
    TAGS[peer.PreVote]: Rpc("PreVote", ("lastLogIndex", "lastLogTerm")),
    TAGS[peer.PreVoteReply]: Rpc("PreVote", ("voteGranted",), is_reply=True),
    TAGS[peer.AppendEntries]: Rpc(
        "AppendEntries", ("prevLogIndex", "prevLogTerm", "leaderCommit", "entries")
    ),
    TAGS[peer.AppendEntriesReply]: Rpc("AppendEntries", ("success", "matchIndex"), is_reply=True),
    TAGS[peer.Heartbeat]: Rpc("Heartbeat", ("leaderCommit", "round")),
    TAGS[peer.HeartbeatReply]: Rpc("Heartbeat", (), is_reply=True),
    TAGS[peer.InstallSnapshot]: Rpc(
        "InstallSnapshot",
        ("lastIncludedIndex", "lastIncludedTerm", "servers", "offset", "data", "done"),
    ),
    TAGS[peer.InstallSnapshotReply]: Rpc(
        "InstallSnapshot", ("lastIncludedIndex", "nextOffset"), is_reply=True
    ),
    TAGS[peer.TimeoutNow]: Rpc("TimeoutNow", ()),
}
"""Maps the tag in a trace row to its message type."""
