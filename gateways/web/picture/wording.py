"""How the page calls Raft's messages and their fields: as the paper does."""

from typing import Any

from ....messages.codec import TAGS
from ....messages.peer import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from .dialogue import Message

NAMES: dict[type, tuple[str, bool, tuple[str, ...]]] = {
    RequestVote: ("RequestVote", False, ("lastLogIndex", "lastLogTerm")),
    RequestVoteReply: ("RequestVote", True, ("voteGranted",)),
    PreVote: ("PreVote", False, ("lastLogIndex", "lastLogTerm")),
    PreVoteReply: ("PreVote", True, ("voteGranted",)),
    AppendEntries: (
        "AppendEntries",
        False,
        ("prevLogIndex", "prevLogTerm", "leaderCommit", "entries"),
    ),
    AppendEntriesReply: ("AppendEntries", True, ("success", "matchIndex")),
    Heartbeat: ("Heartbeat", False, ("leaderCommit",)),
    HeartbeatReply: ("Heartbeat", True, ()),
    InstallSnapshot: (
        "InstallSnapshot",
        False,
        ("lastIncludedIndex", "lastIncludedTerm", "servers", "offset", "data", "done"),
    ),
    InstallSnapshotReply: ("InstallSnapshot", True, ("lastIncludedIndex", "nextOffset")),
    TimeoutNow: ("TimeoutNow", False, ()),
}
"""The name of each message's RPC, whether it is the reply, and its fields after the term."""

BY_TAG = {TAGS[kind]: words for kind, words in NAMES.items()}
TRUTHS = {"voteGranted", "success", "done"}


def worded(message: Message, names: dict[int, str], clock_ms: float) -> dict[str, Any]:
    """A message as the page gets it; `clock_ms` converts the gateway's clock to the time."""
    what, is_reply, fields = BY_TAG[message.tag]
    term, *values = message.fields
    told = {
        name: bool(value) if name in TRUTHS else value
        for name, value in zip(fields, values, strict=False)
    }
    heard_at = message.heard_at
    return {
        "at": round(message.at / 1000 + clock_ms, 3),
        "heard_at": None if heard_at is None else round(heard_at / 1000 + clock_ms, 3),
        "from": names.get(message.source),
        "to": names.get(message.target),
        "what": what,
        "reply": is_reply,
        "term": term,
        "lost": heard_at is None,
        "fields": {"term": term, **told},
        "bytes": message.size,
    }
