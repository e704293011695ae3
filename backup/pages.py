"""Reads a range so that the node can prepare one page while the client saves another."""

from concurrent.futures import Future

from ..client import Clerk, FutureRevision, Item, NoSuchSpace, Page, Request, op
from ..kv.clerk.op.pagination import Paginator
from ..messages.client import LINEARIZABLE


class PageReader:
    """A scan in which requesting a page and waiting for it are separate steps.

    Attributes:
        latest_revision: The node's revision when it sent the last page, or 0 before the first.
    """

    def __init__(self, space: Clerk, paginator: Paginator) -> None:
        self.latest_revision = 0
        self._space = space
        self._paginator = paginator
        self._pending: (
            tuple[Request[op.WithRevision[Page]], Future[op.WithRevision[Page]]] | None
        ) = None

    def request_next(self) -> bool:
        """Request the next page unless that has been done. Return False if there is none."""
        if self._pending is None and (page := self._paginator.next()) is not None:
            request = op.with_revision(page)
            self._pending = request, self._space.submit(request)
        return self._pending is not None

    def receive(self) -> list[Item]:
        """Wait for the page that was requested, and return its keys."""
        assert self._pending is not None
        request, future = self._pending
        self._pending = None
        try:
            response = future.result()
        except FutureRevision, NoSuchSpace:  # the follower is lagging
            response = self._space.call(request._replace(consistency=LINEARIZABLE))
        self.latest_revision, page = response
        return self._paginator.take(page)
