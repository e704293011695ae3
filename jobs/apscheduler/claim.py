"""Claims a job's due firings for one process, by advancing its record before they run."""

import math
import os
from bisect import bisect_right
from datetime import UTC, datetime

from apscheduler.job import Job
from apscheduler.triggers.base import BaseTrigger
from msgspec.structs import replace

from ...client import Clerk, op
from .record import MICROSECOND, Record, logger
from .timetable import RETRY_S, Entry


class ClaimedFirings(BaseTrigger):
    """Replaces a claimed job's trigger, so that the scheduler runs exactly the claimed firings.

    The real trigger could give other times when it is asked again, later or with new jitter.
    For the same reason, an extension continues from the firings that are already `won`.
    """

    def __init__(self, job: Job, now: datetime, won: ClaimedFirings | None = None) -> None:
        self.times: list[datetime] = won.times.copy() if won else []
        self.following: datetime | None = won.following if won else job.next_run_time
        self._description = str(job.trigger)
        while self.following and self.following <= now:
            if job.coalesce:
                self.times.clear()
            self.times.append(self.following)
            self.following = job.trigger.get_next_fire_time(
                self.following, now.astimezone(self.following.tzinfo)
            )

    def get_next_fire_time(self, previous_fire_time: datetime, now: datetime) -> datetime | None:
        index = bisect_right(self.times, previous_fire_time.timestamp(), key=datetime.timestamp)
        if index < len(self.times):
            return self.times[index]
        return self.following and max(self.following, now.astimezone(UTC) + MICROSECOND)

    def __str__(self) -> str:
        return self._description


class ClaimRequest:
    """An attempt to claim the firings of `job` up to `now`, which is in UTC.

    Its requests have no timeout, so that their outcome becomes known even after an outage.

    Attributes:
        key: The key of the job's record.
        future: The outcome of the latest request, which is the claim or its extension.
        needs_pool: Whether the job will be submitted to a thread or process pool.
    """

    def __init__(
        self, db: Clerk[bytes], entry: Entry, job: Job, now: datetime, *, needs_pool: bool
    ) -> None:
        self.job = job
        self.key = entry.key
        self.needs_pool = needs_pool
        self._db = db
        self._entry = entry
        self._sent_at = now
        self._firings = ClaimedFirings(job, now)
        self._extended: ClaimedFirings | None = None
        record = self._record(self._firings)
        self._values = [record.encode()]  # what the requests write if they succeed
        unchanged = op.mod_revision(entry.key) == entry.revision
        advance = op.put(entry.key, self._values[0], ttl=record.ttl)
        self.future = db.submit(op.txn([unchanged], [advance], timeout=math.inf))
        entry.postpone()

    @property
    def is_extended(self) -> bool:
        return self._extended is not None

    def extend(self, now: datetime) -> bool:
        """If the completed request has won, also claim the firings that have become due since.

        Submitted separately, they would not be coalesced with the earlier ones, and
        `max_instances` would discard them while those run. A claim is extended only once, so that
        the job runs even if every request takes longer than its interval.

        Returns:
            Whether an extension was sent, and has replaced `future`.
        """
        if self._extended or self.future.exception() or not self.future.result().succeeded:
            return False
        if self._firings.following is None or self._firings.following > now:
            return False
        key = self.key
        try:
            extended = ClaimedFirings(self.job, now, won=self._firings)
            record = self._record(extended)
            unchanged = op.value(key) == self._values[0]
            advance = op.put(key, record.encode(), ttl=record.ttl)
            request = op.txn([unchanged], [advance], [op.get(key)], timeout=math.inf)
            self.future = self._db.submit(request)
        except Exception as error:  # noqa: BLE001 - the application's trigger can raise anything
            logger.warning("cannot extend the claim of job %r: %r", self.job.id, error)
            return False
        self._extended = extended
        self._values.append(record.encode())
        return True

    def finish(self, now: datetime) -> bool:
        """Handle the outcome of the completed request, and return whether to run the job."""
        firings = self._outcome_of_extension() if self._extended else self._outcome_of_claim(now)
        if firings is None:
            return False
        self.job.trigger = firings
        self.job.next_run_time = firings.times[0]
        return True

    def undo(self) -> list[op.Request[op.TxnResult]]:
        """Return the requests that give the firings back, if this claim has won them."""
        key, previous = self.key, self._entry.record.encode()
        self._entry.postpone(self._sent_at.timestamp())
        return [
            op.txn([op.value(key) == value], [op.put(key, previous)], timeout=math.inf)
            for value in self._values
        ]

    def _record(self, firings: ClaimedFirings) -> Record:
        """Return the job's record after these firings."""
        record = replace(self._entry.record, last_run=firings.times[-1].astimezone(UTC))
        if firings.following:
            record = record.with_job(self.job.__getstate__() | {"next_run_time": firings.following})
        else:
            record = record.tombstone()
        return replace(record, claim=os.urandom(16))

    def _outcome_of_claim(self, now: datetime) -> ClaimedFirings | None:
        if error := self.future.exception():
            logger.warning("cannot claim job %r: %s", self.job.id, error)
            self._entry.postpone(now.timestamp() + RETRY_S)
            return None
        return self._firings if self.future.result().succeeded else None

    def _outcome_of_extension(self) -> ClaimedFirings | None:
        if error := self.future.exception():
            # Even if the outcome is unknown, another process may run the later firings.
            logger.warning("cannot extend the claim of job %r: %s", self.job.id, error)
            return self._firings
        result = self.future.result()
        if result.succeeded:
            return self._extended
        last_run = Record.decode(self.key, result.results[0]).last_run
        if self.job.coalesce and last_run and last_run > self._firings.times[-1]:
            return None  # another process has claimed a later firing, which stands for this one
        return self._firings
