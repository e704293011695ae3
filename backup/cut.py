"""Chooses the revisions at which a backup reads, and keeps them readable until it has."""

import threading
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

from ..client import Clerk, KvorumError, Request, op
from ..kv.commands.backups import Cut, RegionCut
from ..kv.commands.command import Bound, Name
from ..messages.client import LINEARIZABLE

RETAIN_INTERVAL_S = 2.0
"""How often the regions are asked to keep their history. They do so for at least ten seconds."""


def cut_of(space: bytes) -> Request[deque[RegionCut]]:
    """Build the request, for use in a transaction, that returns the regions of a sharded space."""
    command = Cut(Bound(b""), Bound(b""), space=Name(space))
    return Request(command, parse=lambda regions, _: deque(regions))


def retain_unsharded(clerk: Clerk, revision: int) -> None:
    """Ask the leader to keep a revision, because it does not see the reads on its followers."""
    with suppress(KvorumError):  # if the revision is lost, reading it reports that
        clerk.space("").batch(_reminders(b"", RegionCut(b"", b"", revision, 0)))


@contextmanager
def retaining(
    clerk: Clerk, revision: int, unread: Mapping[bytes, deque[RegionCut]]
) -> Iterator[None]:
    """Keep the unsharded `revision`, and those in `unread` until the caller removes them."""
    clerk = Clerk(clerk.target)  # on the backup's own clerk, the reminders would count as progress
    is_done = threading.Event()

    def retain() -> None:
        while not is_done.wait(RETAIN_INTERVAL_S):
            retain_unsharded(clerk, revision)
            cuts = [(space, cut) for space, regions in unread.items() for cut in regions.copy()]
            with suppress(KvorumError):  # if a revision is lost, reading it reports that
                clerk.batch(request for each in cuts for request in _reminders(*each))

    thread = threading.Thread(target=retain, name="kvorum-backup", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        clerk.close()
        thread.join()


def _reminders(space: bytes, cut: RegionCut) -> list[Request[Any]]:
    """Return a read, which follows splits and merges, and a write, which reaches future leaders."""
    command = Cut(Bound(cut.start), Bound(cut.end), cut.revision, space=Name(space))
    one_key = Request[Any](command._replace(end=Bound(cut.start + b"\0")))
    read = Request[Any](command, RETAIN_INTERVAL_S, LINEARIZABLE)
    return [read, op.txn(then=[one_key], timeout=RETAIN_INTERVAL_S)]
