"""What a clerk does when a server refuses a whole request, for each error code."""

from enum import Enum, auto
from typing import NamedTuple

from ...messages.errors import ErrorCode


class Reaction(Enum):
    """What follows a refusal. selector.py decides where and when a request is sent again."""

    REDIRECT = auto()  # try the leader that the error names, or else another server
    FIND_REGION = auto()  # the same, and check the route if the error names no server
    LOG_IN = auto()
    CHECK_LOGIN = auto()  # fail all pending calls, unless a password's salt has changed
    BACK_OFF = auto()  # pause, and try the same server again
    FAIL_IF_GROWING = auto()  # fail the writes that need disk space, and back off
    RESEND_MISSING = auto()  # resend the writes from the one that the error names
    REOPEN_SESSION = auto()
    FAIL_WRITE = auto()  # fail the write that the error names, because a retry would fail too
    FAIL_OR_SPLIT = auto()  # the same for a write, but send reads again in smaller batches
    FAIL_REQUEST = auto()  # fail all calls in the request
    FAIL_ALL = auto()  # fail all pending calls, because every server would respond alike
    REROUTE_WRITES = auto()  # hand the writes that have no session back to `ShardedCalls`
    REROUTE_ALL = auto()  # hand all calls back to `ShardedCalls`


class Rule(NamedTuple):
    """The reaction to an error, and whether the error proves that a write was not executed."""

    reaction: Reaction
    is_certain: bool


RULES: dict[int, Rule] = {
    ErrorCode.NOT_LEADER: Rule(Reaction.REDIRECT, is_certain=True),
    # The next leader may still commit what the old one proposed.
    ErrorCode.LEADERSHIP_LOST: Rule(Reaction.REDIRECT, is_certain=False),
    ErrorCode.STOPPING: Rule(Reaction.REDIRECT, is_certain=False),
    ErrorCode.REGION_NOT_FOUND: Rule(Reaction.FIND_REGION, is_certain=True),
    ErrorCode.UNAUTHENTICATED: Rule(Reaction.LOG_IN, is_certain=True),
    ErrorCode.OVERLOADED: Rule(Reaction.BACK_OFF, is_certain=True),
    ErrorCode.LOCKED: Rule(Reaction.BACK_OFF, is_certain=True),
    ErrorCode.UNACKNOWLEDGED: Rule(Reaction.BACK_OFF, is_certain=True),
    ErrorCode.DISK_FULL: Rule(Reaction.FAIL_IF_GROWING, is_certain=True),
    ErrorCode.OUT_OF_ORDER: Rule(Reaction.RESEND_MISSING, is_certain=False),
    ErrorCode.SESSION_EXPIRED: Rule(Reaction.REOPEN_SESSION, is_certain=True),
    ErrorCode.UNSUPPORTED: Rule(Reaction.FAIL_WRITE, is_certain=True),
    ErrorCode.PERMISSION_DENIED: Rule(Reaction.FAIL_WRITE, is_certain=True),
    ErrorCode.QUOTA_EXCEEDED: Rule(Reaction.FAIL_WRITE, is_certain=True),
    ErrorCode.SPACE_QUOTA_EXCEEDED: Rule(Reaction.FAIL_WRITE, is_certain=True),
    # Backing off would hold up the Finish commands behind a refused Prepare, and so keep locks.
    ErrorCode.SHARE_EXCEEDED: Rule(Reaction.FAIL_WRITE, is_certain=True),
    ErrorCode.WRONG_REGION: Rule(Reaction.FAIL_WRITE, is_certain=True),
    ErrorCode.CROSS_SHARD: Rule(Reaction.FAIL_WRITE, is_certain=True),
    ErrorCode.LEASE_NOT_PINNED: Rule(Reaction.FAIL_WRITE, is_certain=True),
    ErrorCode.TOO_LARGE: Rule(Reaction.FAIL_OR_SPLIT, is_certain=True),
    ErrorCode.INTERNAL: Rule(Reaction.FAIL_REQUEST, is_certain=True),
    ErrorCode.IMPORTING: Rule(Reaction.FAIL_REQUEST, is_certain=True),
    ErrorCode.NOT_EMPTY: Rule(Reaction.FAIL_REQUEST, is_certain=True),
    ErrorCode.BAD_VERSION: Rule(Reaction.FAIL_ALL, is_certain=False),
    ErrorCode.INVALID_CREDENTIALS: Rule(Reaction.CHECK_LOGIN, is_certain=False),
    ErrorCode.REGION_SEALED: Rule(Reaction.REROUTE_WRITES, is_certain=False),
    ErrorCode.REGION_GONE: Rule(Reaction.REROUTE_ALL, is_certain=True),
}

_OTHER = Rule(Reaction.BACK_OFF, is_certain=False)


def rule_for(code: int) -> Rule:
    """Return the rule for an error code, which may be one that only a newer server knows."""
    return RULES.get(code, _OTHER)
