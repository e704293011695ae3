"""The command that does nothing."""

from typing import NamedTuple

from .command import Txn
from .spec import Kind, Scope, declare


@declare(0, Kind.WRITE, Scope.REGION, on_full_disk=True, runs_while_paused=True)
class Noop(NamedTuple):
    """A write that does nothing. A client sends it in place of a write that it has abandoned.

    A session executes its writes in order, so a missing sequence number would block all later
    writes.
    """

    def apply(self, txn: Txn) -> None:
        pass
