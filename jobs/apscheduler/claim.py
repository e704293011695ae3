"""Claims a job's due firings for one process, by advancing its record before they run."""

import math
import os
from bisect import bisect_right
from datetime import UTC, datetime, timedelta

from apscheduler.job import Job
from apscheduler.triggers.base import BaseTrigger
from msgspec.structs import replace

from ...client import Clerk, op
from .record import MICROSECOND, logger
from .timetable import RETRY_S, Entry

LATE = timedelta(seconds=1)
"""A claim that takes longer than this has waited for an outage."""


class ClaimedFirings(BaseTrigger):
    """Replaces a claimed job's trigger, so that the scheduler runs exactly the claimed firings.

    The real trigger could give other times when it is asked again, later or with new jitter.
    """

    def __init__(self, job: Job, now: datetime) -> None:
        self.times: list[datetime] = []
        self.following: datetime | None = job.next_run_time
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

    The request has no timeout, so that its outcome becomes known even after an outage.
    """

    def __init__(self, db: Clerk[bytes], entry: Entry, job: Job, now: datetime) -> None:
        firings = ClaimedFirings(job, now)
        record = replace(entry.record, last_run=firings.times[-1].astimezone(UTC))
        if firings.following:
            record = record.with_job(job.__getstate__() | {"next_run_time": firings.following})
        else:
            record = record.tombstone()
        job.trigger, job.next_run_time = firings, firings.times[0]
        self.job = job
        self._entry = entry
        self._sent_at = now
        self._value = replace(record, claim=os.urandom(16)).encode()
        unchanged = op.mod_revision(entry.key) == entry.revision
        advance = op.put(entry.key, self._value, ttl=record.ttl)
        self.future = db.submit(op.txn([unchanged], [advance], timeout=math.inf))
        entry.postpone()

    def finish(self, now: datetime) -> bool:
        """Handle the outcome of the completed request, and return whether to run the job."""
        if error := self.future.exception():
            logger.warning("cannot claim job %r: %s", self.job.id, error)
            self._entry.postpone(now.timestamp() + RETRY_S)
            return False
        following = self.job.trigger.following
        if self.job.coalesce and now - self._sent_at > LATE and following and following <= now:
            return False  # the next claim stands for all firings of the outage
        return self.future.result().succeeded

    def undo(self) -> op.Request[op.TxnResult]:
        """Return the request that gives the firings back, if this claim has won them."""
        key, previous = self._entry.key, self._entry.record.encode()
        self._entry.postpone(self._sent_at.timestamp())
        return op.txn([op.value(key) == self._value], [op.put(key, previous)], timeout=math.inf)
