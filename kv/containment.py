"""Keeps a bug from stopping the node, if it is in code that changes no replicated or stored state.

A client retries its request on the next node, so such a bug would otherwise stop all of them.
A bug anywhere else, such as in Raft, a flush or applying an entry, does stop the node.
docs/internals/architecture.md lists the boundaries, and what each one fails.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

BugReporter = Callable[[str, Exception], None]
"""Takes the name of a boundary, and the exception that it has caught."""


def raise_again(_boundary: str, error: Exception) -> None:
    """The reporter of tests and simulations, in which a bug must not go unnoticed."""
    raise error


class Containment:
    """Decides which exceptions a boundary may swallow, and counts and reports them.

    Args:
        report: Is told about each contained exception.
        damage_errors: The exceptions that mean damaged data. They pass every boundary, so that the
            data is repaired.

    Attributes:
        count: The number of exceptions that have been contained.
    """

    def __init__(
        self, report: BugReporter = raise_again, damage_errors: tuple[type[Exception], ...] = ()
    ) -> None:
        self.count = 0
        self._report = report
        self._damage_errors = damage_errors

    def contain(self, boundary: str, error: Exception) -> None:
        """Record a caught exception, or raise it if it must not be contained."""
        if isinstance(error, self._damage_errors):
            raise error
        self.count += 1
        self._report(boundary, error)

    @contextmanager
    def around(self, boundary: str) -> Iterator[None]:
        """Contain the exceptions of a block that owes no client a response."""
        try:
            yield
        except Exception as error:  # noqa: BLE001
            self.contain(boundary, error)
