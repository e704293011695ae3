"""Scenario commands that need no cluster: quorum and membership calculations."""

from collections.abc import Callable, Sequence

from kvorum.messages.peer import Membership
from kvorum.raft.membership import Action, Change, after_joint, apply_changes
from kvorum.raft.state.quorum import INDEX_MAX, joint_committed_index, joint_vote_result
from kvorum.raft.state.record import Refusal
from tests.scenarios.formatting import format_membership


def options(words: Sequence[str]) -> dict[str, str]:
    """Parse `name=value` words."""
    return dict(word.split("=", 1) for word in words)


def ids(text: str) -> tuple[int, ...]:
    """Parse a comma-separated list such as `1,2,3`."""
    return tuple(int(part) for part in text.split(",") if part)


def changes(words: Sequence[str]) -> list[Change]:
    """Parse changes such as `promote 4 remove 1`."""
    pairs = zip(words[::2], words[1::2], strict=True)
    return [Change(Action(action), int(server)) for action, server in pairs]


def committed(words: Sequence[str]) -> str:
    """Show the committed index for `voters=`, `outgoing=` and `match=server:index,...`."""
    args = options(words)
    match = {server: int(index) for server, index in _pairs(args.get("match", ""))}
    voters, outgoing = ids(args.get("voters", "")), ids(args.get("outgoing", ""))
    index = joint_committed_index(voters, outgoing, match)
    result = "everything" if index == INDEX_MAX else str(index)
    return f"{' '.join(words)}: {result}"


def vote_result(words: Sequence[str]) -> str:
    """Show the election result for `voters=`, `outgoing=` and `votes=server:yes|no,...`."""
    args = options(words)
    votes = {server: vote == "yes" for server, vote in _pairs(args.get("votes", ""))}
    voters, outgoing = ids(args.get("voters", "")), ids(args.get("outgoing", ""))
    return f"{' '.join(words)}: {joint_vote_result(voters, outgoing, votes).value}"


def show_changes(words: Sequence[str]) -> str:
    """Show the membership that results from some changes."""
    outcome = apply_changes(
        _membership(words), changes([word for word in words if "=" not in word])
    )
    return (
        f"refused: {outcome.value}" if isinstance(outcome, Refusal) else format_membership(outcome)
    )


def show_after_joint(words: Sequence[str]) -> str:
    """Show the membership that follows a joint one."""
    return format_membership(after_joint(_membership(words)))


COMMANDS: dict[str, Callable[[Sequence[str]], str]] = {
    "committed": committed,
    "vote-result": vote_result,
    "apply-changes": show_changes,
    "after-joint": show_after_joint,
}


def _membership(words: Sequence[str]) -> Membership:
    args = options([word for word in words if "=" in word])
    names = ("voters", "outgoing", "learners", "next", "removed")
    return Membership(*(ids(args.get(name, "")) for name in names))


def _pairs(text: str) -> list[tuple[int, str]]:
    parts = (part.split(":") for part in text.split(",") if part)
    return [(int(server), value) for server, value in parts]
