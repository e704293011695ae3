"""A simulated clerk whose calls time out before it would suspect its server."""

from ...kv.clerk.outcomes import Ok, Outcome, Token
from ...kv.commands.command import Key
from ...kv.commands.get import Get
from ..invariants.calls import ClientCalls
from ..transcript import TICK
from .clerks import CommandGenerator, SimulatedClerk
from .node import Environment

PAUSE_TICKS = 10


class ImpatientClerk(SimulatedClerk):
    """Makes one read after another for the whole run, each with a short timeout."""

    timeouts_s = (0.25,)

    def __init__(
        self, env: Environment, calls: ClientCalls, keys: list[bytes], number: int
    ) -> None:
        super().__init__(env, calls, CommandGenerator(env, calls, keys), number)
        self._key = Key(keys[0])
        self._last_outcome: Outcome | None = None
        self._timeline.after(PAUSE_TICKS * TICK, self._read)

    def problem(self) -> str:
        """Describe how the latest read has ended, or return "" if it has succeeded."""
        if isinstance(self._last_outcome, Ok):
            return ""
        return f"the latest read of the impatient {self.name} ended as {self._last_outcome}"

    def _read(self, _: object) -> None:
        self.call(Get(self._key))

    def _complete(self, token: Token, outcome: Outcome) -> None:
        super()._complete(token, outcome)
        self._last_outcome = outcome
        self._timeline.after(PAUSE_TICKS * TICK, self._read)
