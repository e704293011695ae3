"""What the code for sharded spaces needs from the `ClerkCore`."""

from typing import Protocol

from ....messages.client import Operation
from ..outcomes import Outcome, Token
from ..reads import ReadCall
from .two_phase_commit import Send


class Sessions(Protocol):
    """The interface through which `ShardedCalls` sends reads and writes to a chosen region."""

    def send_write(
        self, token: Token, operation: Operation, deadline: float, region: int, idle_s: float, /
    ) -> None:
        """Submit a validated write to a region."""

    def send_read(self, consistency: int, call: ReadCall, region: int, /) -> None:
        """Submit a validated read to a region."""

    def send_to_region(self, token: Token, send: Send, /) -> None:
        """Submit a request of a transaction across regions."""

    def cancel(self, call: ReadCall, region: int, /) -> None:
        """Cancel a watch."""

    def complete(self, token: Token, outcome: Outcome, /) -> None:
        """Report the outcome of a routed call."""

    def abandon(self, region: int, /) -> None:
        """End the pending calls to a region that does not exist."""

    def on_region_sealed(self, region: int, /, *, keep_reads: bool) -> None:
        """Fail the pending calls that can safely be resent to a sealed region's children."""

    def retire(self, region: int, /) -> None:
        """Discard the client's session with a region, once that session has no pending calls."""
