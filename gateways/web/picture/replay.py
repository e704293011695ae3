"""The kept messages and roles around an event, for slow motion."""

from typing import Any

from .cluster import ClusterPicture
from .wording import worded

BEFORE_MS, AFTER_MS = 2_000, 1_000
"""The time that a replay shows around an event; an election takes less."""

LATEST_MS = 5_000
"""The time that a replay shows if no event is chosen."""


def replay(picture: ClusterPicture, event_id: int | None, now: int) -> dict[str, Any] | None:
    """What was said, in order, and how the nodes' roles changed; None if the event is forgotten."""
    if event_id is None:
        first, last = picture.time(now) - LATEST_MS, picture.time(now)
    else:
        found = [event.at for event in picture.events.latest if event.id == event_id]
        if not found:
            return None
        first, last = found[0] - BEFORE_MS, found[0] + AFTER_MS
    said = [
        worded(message, picture.names, picture.time_ms)
        for message in picture.known_messages()
        if first <= picture.time(message.at) <= last
    ]
    states = [change for change in picture.changes if first <= change["at"] <= last]
    return {
        "steps": sorted(said, key=lambda message: (message["at"], message["reply"])),
        "states": sorted(states, key=lambda change: float(change["at"])),
    }
