"""Selects the links and in-flight messages that a scenario command refers to."""

from collections.abc import Collection, Sequence
from itertools import product

from kvorum.messages.peer import Message


def links(words: Sequence[str], servers: Collection[int]) -> set[tuple[int, int]]:
    """Return the matching links: `S1->S2` is one-way, `S1` is to and from S1, `*` is any server."""
    patterns = [pattern for word in words for pattern in _patterns(word)]
    return {
        pair
        for pair in product(servers, servers)
        if any(_matches(pattern, *pair) for pattern in patterns)
    }


def messages(words: Sequence[str], in_flight: Sequence[Message]) -> list[Message]:
    """Filter messages by link and type. A number takes the first N, and `last` the last one."""
    patterns = [word for word in words if "->" in word] or ["*->*"]
    kinds = {word for word in words if word[0].isupper() and "->" not in word}
    selected = [
        message
        for message in in_flight
        if any(_matches(pattern, message.source, message.target) for pattern in patterns)
        and (not kinds or type(message).__name__ in kinds)
    ]
    count = next((int(word) for word in words if word.isdigit()), len(selected))
    return selected[-1:] if "last" in words else selected[:count]


def _patterns(word: str) -> list[str]:
    return [word] if "->" in word else [f"{word}->*", f"*->{word}"]


def _matches(pattern: str, source: int, target: int) -> bool:
    ends = zip(pattern.split("->"), (source, target), strict=True)
    return all(end in ("*", f"S{number}") for end, number in ends)
