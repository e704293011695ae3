"""The servers that a session knows, and the order in which it tries them."""

from collections.abc import Callable, Iterable
from random import Random

from .outcomes import NEVER

ENDPOINTS_MAX = 128


class ServerList:
    """Takes turns among the known servers, and skips those that have recently failed.

    Args:
        endpoints: The servers that are known at first.
        random: Chooses the first server.
        translate: Returns the endpoint to use for a server's address.

    Attributes:
        endpoints: All known servers.
        first: The server to start with. It is random, so that clients spread out.
    """

    def __init__(
        self, endpoints: Iterable[str], random: Random, translate: Callable[[str], str]
    ) -> None:
        self.endpoints = list(dict.fromkeys(endpoints))
        assert self.endpoints
        first = random.choice(self.endpoints)
        self.first = translate(first)
        self._translate = translate
        self._configured = tuple(self.endpoints)
        self._cursor = self.endpoints.index(first)
        self._avoid_until: dict[str, float] = {}
        self._broken_until: dict[str, float] = {}

    def add(self, endpoint: str) -> None:
        if endpoint not in self.endpoints and len(self.endpoints) < ENDPOINTS_MAX:
            self.endpoints.append(endpoint)

    def replace_learned(self, learned: Iterable[str]) -> None:
        """Keep only these servers, and the configured addresses, which may be their aliases."""
        endpoints = dict.fromkeys([*self._configured, *learned])
        self.endpoints = list(endpoints)[:ENDPOINTS_MAX]
        self._cursor %= len(self.endpoints)

    def avoid(self, endpoint: str, until: float) -> None:
        """Avoid choosing `endpoint` until the time `until`, or until a message arrives from it."""
        self._avoid_until[endpoint] = until

    def on_message(self, endpoint: str) -> None:
        if endpoint in self._avoid_until:
            del self._avoid_until[endpoint]

    def is_avoided(self, endpoint: str, now: float) -> bool:
        return now < self._avoid_until.get(endpoint, -NEVER)

    def set_broken(self, endpoint: str, until: float) -> None:
        """Choose `endpoint` last until the time `until`, even if it sends messages."""
        self._broken_until[endpoint] = until

    def is_broken(self, endpoint: str, now: float) -> bool:
        return now < self._broken_until.get(endpoint, -NEVER)

    def next_after(self, current: str, now: float) -> str:
        """Return the next server in turn. That is `current` only if no other is known."""
        count = len(self.endpoints)
        indexes = [(self._cursor + step) % count for step in range(1, count + 1)]
        order = [self._translate(self.endpoints[index]) for index in indexes]
        others = [endpoint for endpoint in order if endpoint != current] or order
        chosen = min(
            others, key=lambda each: (self.is_broken(each, now), self.is_avoided(each, now))
        )
        self._cursor = indexes[order.index(chosen)]
        return chosen
