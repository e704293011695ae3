"""How a cluster's feature level rises: by itself, when all members run a program that knows more.

The level says what the log may hold (S2). As long as a node knows a higher one than the cluster
has, it tells the leader. When all members have done so, the leader writes the lowest of their
levels into the log. It never falls, so an older program cannot come back after that (K5).
"""

from ...messages.peer import NOBODY, SupportedLevel
from .machine import StateMachine

TELL_MS = 1_000
"""How often a node tells the leader its level."""

VALID_MS = 3 * TELL_MS
"""What a node has told counts for so long: it may have gone back to the older program since."""


class FeatureLevel:
    """On a leader, what the programs of the other members know; elsewhere, what it was told."""

    def __init__(self, server: int) -> None:
        self._server = server
        self._told: dict[int, tuple[int, int]] = {}  # by server: its level, and when it told
        self._leader = NOBODY  # the leader that was told last, and when
        self._told_ms = 0

    def on_told(self, message: SupportedLevel, now_ms: int) -> None:
        """Another node has told its level."""
        self._told[message.source] = message.level, now_ms

    def turn(self, now_ms: int, machine: StateMachine, leader: int) -> list[SupportedLevel]:
        """Tell a new leader at once, and every leader again and again until the level rises."""
        if machine.known_level <= machine.level or leader in (NOBODY, self._server):
            return []
        if leader == self._leader and now_ms - self._told_ms < TELL_MS:
            return []
        self._leader, self._told_ms = leader, now_ms
        return [SupportedLevel(0, self._server, leader, machine.known_level)]

    def next_level(self, now_ms: int, machine: StateMachine) -> int:
        """The level that all members know; the present one, if a member has not told lately."""
        if machine.known_level <= machine.level:
            return machine.level
        levels = [machine.known_level]
        for member in machine.membership.servers() - {self._server}:
            level, told_ms = self._told.get(member, (0, 0))
            levels.append(level if now_ms - told_ms < VALID_MS else 0)
        return max(machine.level, min(levels))
