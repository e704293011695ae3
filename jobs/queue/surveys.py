"""When and how a worker looks for claims that nobody works on. This module sends no requests.

A *survey* lists the claims and the live workers, and recovers each claim that has no worker. A
worker surveys before it claims jobs, at most once a second. An idle one surveys when a worker's key
is deleted.

Every worker also surveys as often as it renews its lease, because a restore or an import can add
jobs without waking anybody. It can even bring back a claim that the worker has already finished, so
a survey releases those of the worker's own claims that the worker does not know.

Listing is too expensive in a *crowded* queue, where hundreds of workers would list thousands of
claims. Two keys keep the cost there constant:

- The *turn* expires after a second. Between the periodic surveys, only its writer makes one.
- The *census* holds the number of workers at the last listing, and each new worker deletes it. So
  while it equals the number of workers, none has died, and a worker lists only its own claims.
"""

import math
from typing import Any, NamedTuple

from ...kv.clerk import op
from ...kv.clerk.op import Item, Request
from ...kv.clerk.op.values import key_range
from ...platforms.clocks import monotonic
from .keys import Tickets

SURVEY_S = 1.0
"""The time between the surveys of a busy worker, or between those of a whole crowded queue."""

IDLE_SURVEY_S = 2.0
"""A worker surveys once after being idle for this long.

Its watch does not report the workers that died before it became idle.
"""

CROWD_WORKERS = 10
"""A queue with this many workers is crowded."""

CENSUS_TTL_S = 60
"""The census expires, because a restore or an import can add claims without deleting it."""


class Listing(NamedTuple):
    """What one read of a survey has found."""

    workers: int
    orphans: list[bytes]  # the keys of the jobs whose workers are gone
    claims: list[Item]  # the taken jobs, or at least those of this worker
    is_from_census: bool


class Surveys:
    """The surveys of one worker.

    Attributes:
        surveyed_at: When the last one ended, on the monotonic clock.
        is_crowded: Whether the last one found the queue crowded.
    """

    def __init__(self, tickets: Tickets, interval_s: float) -> None:
        self.surveyed_at = -math.inf
        self.is_crowded = False
        self._tickets = tickets
        self._interval_s = interval_s
        self._is_unfinished = False
        self._trusts_census = True

    @property
    def periodic_at(self) -> float:
        """When the worker must survey, even if it is idle or all of its runners are busy."""
        return self.surveyed_at + self._interval_s

    @property
    def is_due(self) -> bool:
        """Whether the worker must survey before its next claim."""
        if self._is_unfinished or monotonic() >= self.periodic_at:
            return True
        return self._is_stale and not self.is_crowded

    @property
    def wants_turn(self) -> bool:
        """Whether the worker's next claim should try to take the turn."""
        return self._is_stale and self.is_crowded

    def join(self) -> Request[Any]:
        """Return the request that accompanies the creation of a worker's key."""
        return op.delete(self._tickets.census)

    def take_turn(self, since: int = 1, *, is_full: bool) -> list[Request[Any]]:
        """Return one transaction, which succeeds if this worker gets the turn.

        It fails if the turn's key exists, and was written at or after the revision `since`. A full
        store has no room for the key, so every worker succeeds there.
        """
        turn = self._tickets.turn
        put = [] if is_full else [op.put(turn, b"", ttl=SURVEY_S)]
        return [op.txn([op.mod_revision(turn) < since], put)]

    def begin(self) -> None:
        """Keep a survey due until it ends, because other workers may rely on it."""
        self._is_unfinished = True

    def skip(self) -> None:
        """Leave the survey to the worker that has the turn."""
        self._is_unfinished = False

    def read(self, own_prefix: bytes) -> Request[op.TxnResult]:
        """Return a read that checks the census, or lists the claims if there is none to trust."""
        tickets = self._tickets
        return op.txn(
            when=[op.missing(tickets.census)] if self._trusts_census else [],
            then=tickets.read_taken(),
            otherwise=[
                op.get(tickets.census),
                op.count(tickets.workers),
                op.sort(own_prefix, keys_only=True),
            ],
        )

    def on_read(self, result: op.TxnResult) -> Listing | None:
        """Interpret the result of `read`. Return None if the census is outdated: read again."""
        if result.succeeded:
            taken, workers = result.results
            orphans = self._tickets.orphans(taken, workers)
            return Listing(len(workers), orphans, taken, is_from_census=False)
        census, alive, own_claims = result.results
        if census == b"%d" % alive:
            return Listing(alive, [], own_claims, is_from_census=True)
        self._trusts_census = False
        return None

    def end(self, listing: Listing, revision: int) -> Request[Any] | None:
        """End a survey that found no orphan at a revision. Return a new census, if one is due."""
        self.surveyed_at = monotonic()
        self.is_crowded = listing.workers >= CROWD_WORKERS
        self._is_unfinished = False
        self._trusts_census = True
        if listing.is_from_census or not self.is_crowded:
            return None
        start, end = key_range(self._tickets.workers)
        nobody_has_joined = op.create_revision(start=start, end=end) < revision + 1
        census = op.put(self._tickets.census, b"%d" % listing.workers, ttl=CENSUS_TTL_S)
        return op.txn([nobody_has_joined], [census])

    @property
    def _is_stale(self) -> bool:
        return monotonic() >= self.surveyed_at + SURVEY_S
