"""A simulated client process, which connects the real `ClerkCore` to the simulated network."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from math import ceil
from random import Random

from ...kv.clerk.core import ClerkCore
from ...kv.clerk.outcomes import NEVER, Outcome, Token
from ...kv.clerk.reads import ReadCall
from ...kv.clerk.watch import WatchCall
from ...messages.access import Credentials
from ...messages.client import ClientReply
from ...messages.client_codec import decode_reply, encode
from .node import Environment, endpoints
from .writers import UNITS_PER_S

WATCH_CHECK_S = 1.0
"""How often a client checks its watches. The default is too long for a simulation."""


class ClientProcess(ABC):
    """A client process. Subclasses submit calls, and check what happens to them.

    The client gets a new name on each restart, so that responses to the old process are ignored.
    """

    core_type = ClerkCore
    timeouts_s: tuple[float, ...] = ()  # overrides those of the run's plan
    extra_timeout_units = 0

    def __init__(
        self, env: Environment, number: int, credentials: Credentials | None = None
    ) -> None:
        self.number = number
        self._env = env
        self._credentials = credentials
        self._timeline = env.timeline
        self._endpoints = endpoints(env.timeline.swarm.voters)
        self._nodes = {endpoint: node for node, endpoint in self._endpoints.items()}
        self._runs = 0
        self._is_paused = False
        self._is_turn_due = False
        self._timer_number = 0
        self._start()
        env.client_network.attach(number, self)

    def restart(self, *, gracefully: bool) -> None:
        """Restart the client process. If `gracefully` is set, it shuts down cleanly first."""
        for completion in self._core.close() if gracefully else ():
            self._complete(*completion)
        self._on_exit()
        self._start()

    def pause(self) -> None:
        """Suspend the client process, as SIGSTOP would. Its deadlines may pass in the meantime."""
        self._is_paused = True

    def resume(self) -> None:
        """Resume a paused client process."""
        self._is_paused = False
        self._wake()

    def reconnect(self) -> None:
        """Break all connections, so that the client resends its lost requests at once."""
        for node in self._endpoints:
            self.on_unreachable(self.name, node)

    @abstractmethod
    def watch(self, call: WatchCall, on_outcome: Callable[[Outcome], None]) -> ReadCall:
        """Submit a call of a watch, without a timeout."""

    def cancel(self, call: ReadCall) -> None:
        """Cancel a watch."""
        self._core.cancel(call)
        self._wake()

    def resume_watch(self, call: ReadCall) -> None:
        """Give a watch more credit."""
        self._core.resume(call)
        self._wake()

    def on_frame(self, name: str, node: int, frame: bytes) -> None:
        """Handle a response from a node, unless it was meant for this client before a restart."""
        if name == self.name:
            reply = decode_reply(frame)
            self._timeline.note(0, f"{name} <- S{node}", reply)
            self._check_reply(reply)
            self._core.on_reply(self._endpoints[node], reply, self._now())
            self._wake()

    def on_unreachable(self, name: str, node: int) -> None:
        """Handle a failed connection to a node."""
        if name == self.name:
            self._on_connection_lost()
            self._core.on_unreachable(self._endpoints[node], self._now())
            self._wake()

    @abstractmethod
    def _record_request(self, request: object) -> None:
        """Tell the invariant checker about a request that this client is about to send."""

    @abstractmethod
    def _complete(self, token: Token, outcome: Outcome) -> None:
        """Record and check the outcome of the client call that `token` identifies."""

    @abstractmethod
    def _on_exit(self) -> None:
        """Stop tracking this client's pending calls, because its process has exited."""

    def _check_reply(self, reply: ClientReply) -> None:  # noqa: B027 - optional
        """Let a subclass check a server's response before the client library processes it."""

    def _on_connection_lost(self) -> None:  # noqa: B027 - optional
        """Called when a connection breaks. Subclasses may override this hook."""

    def _start(self) -> None:
        self._runs += 1
        self.name = f"C{self.number}.{self._runs}"
        random, addresses = Random(self._timeline.random.getrandbits(32)), self._endpoints.values()
        self._core = self.core_type(
            addresses, random, self._now(), self._credentials, watch_check_s=WATCH_CHECK_S
        )

    def _now(self) -> float:
        return self._timeline.now / UNITS_PER_S

    def _deadline(self) -> float:
        timeout_s = self._timeline.random.choice(self.timeouts_s or self._env.plan.timeouts_s)
        return self._now() + timeout_s + self.extra_timeout_units / UNITS_PER_S

    def _wake(self) -> None:
        if not self._is_turn_due:
            self._is_turn_due = True
            self._timeline.after(self._timeline.swarm.turn_units, self._turn)

    def _on_timer(self, number: object) -> None:
        if number == self._timer_number:
            self._turn(None)

    def _turn(self, _: object) -> None:
        """Send the client's pending requests, and set a timer for its next timeout or retry."""
        self._is_turn_due = False
        if self._is_paused:
            return
        requests, completions = self._core.turn(self._now())
        for endpoint, request in requests:
            node = self._nodes[endpoint]
            self._timeline.note(0, f"{self.name} -> S{node}", request)
            self._record_request(request)
            self._env.client_network.to_node(self.name, node, encode(request))
        for completion in completions:
            self._complete(*completion)
        self._timer_number += 1
        due = self._core.due(self._now())
        if due != NEVER:
            units = max(1, ceil((due - self._now()) * UNITS_PER_S))
            self._timeline.after(units, self._on_timer, self._timer_number)
