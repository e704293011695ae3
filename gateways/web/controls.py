"""The buttons of the page: they ask the supervisor, as the launcher's verbs do."""

import asyncio
from typing import NamedTuple

from .settings import SupervisorRequest

TIMEOUT_S = 5.0


class Button(NamedTuple):
    """The supervisor's verb, and what has happened then."""

    verb: str
    done: str


BUTTONS = {
    "kill": Button("crash", "{} was killed"),
    "start": Button("start", "{} starts"),
    "pause": Button("pause", "{} is paused"),
    "resume": Button("resume", "{} goes on"),
    "cut": Button("partition", "{} is cut off"),
    "heal": Button("heal", "{} reaches the others again"),
}

HARMLESS = {"start", "resume", "heal"}
"""These buttons also work while no node can say whether access is limited."""


async def press(supervisor: SupervisorRequest | None, node: str, action: str) -> tuple[bool, str]:
    """Press a button; returns whether it worked, and a sentence for the user."""
    button = BUTTONS.get(action)
    if not supervisor:
        return False, "this node was not started by the launcher"
    if button is None:
        return False, f"there is no button {action}"
    report = await asyncio.to_thread(supervisor, button.verb, node, TIMEOUT_S)
    if report is None:
        return False, "the launcher does not answer"
    return not report["error"], report["error"] or button.done.format(node)
