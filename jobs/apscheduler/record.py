"""How a job is stored."""

import hashlib
import logging
import pickle
from datetime import UTC, datetime, timedelta
from typing import Any, Self

import msgspec
from apscheduler.job import Job
from apscheduler.triggers.base import BaseTrigger
from apscheduler.triggers.combining import BaseCombiningTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.triggers.interval import IntervalTrigger

logger = logging.getLogger("kvorum.apscheduler")

PICKLE_PROTOCOL = 5
MICROSECOND = timedelta(microseconds=1)

TOMBSTONE_S_MIN = 3600
TOMBSTONE_S_MAX = 30 * 24 * 3600


class Record(msgspec.Struct, frozen=True):
    """The value of a job's key.

    A finished or removed job leaves a *tombstone*, a record without a job. It keeps a process that
    adds the job again from repeating its last firing.

    Attributes:
        job: The job's pickled state.
        schedule: A digest of when it was asked to run, which tells a change from a repetition.
        next_run: The time of the next firing, in UTC, or None if the job is paused.
        last_run: The time of the last claimed firing, in UTC.
        tombstone_s: How long the tombstone is kept.
        claim: A random value that identifies the claim which wrote this record.
        reached: What `last_run` was before the clock went back.
    """

    job: bytes = b""
    schedule: str = ""
    next_run: datetime | None = None
    last_run: datetime | None = None
    tombstone_s: int = TOMBSTONE_S_MIN
    claim: bytes = b""
    reached: datetime | None = None

    @classmethod
    def decode(cls, key: bytes, value: bytes | None) -> Self:
        try:
            return msgspec.msgpack.decode(value, type=cls) if value else cls()
        except msgspec.DecodeError as error:
            logger.warning("ignoring %r, which is not a job: %s", key, error)
            return cls()

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)

    @property
    def ttl(self) -> int | None:
        return None if self.job else self.tombstone_s

    def state(self) -> dict[str, Any]:
        return dict(pickle.loads(self.job))  # noqa: S301 - see "Security" in docs/guides/applications/apscheduler.md

    def with_job(self, state: dict[str, Any]) -> Record:
        """Return the record of this job state, skipping the firings that have been claimed."""
        trigger, next_run = state["trigger"], state["next_run_time"]
        previous = None
        while next_run and self.last_run and next_run <= self.last_run:
            if isinstance(trigger, DateTrigger) and next_run.astimezone(UTC) != self.last_run:
                break  # another date is another firing, even if it is an earlier one
            next_run = previous = trigger.get_next_fire_time(previous, self.last_run + MICROSECOND)
            if next_run is None:
                return self.tombstone()
        grace_s = state["misfire_grace_time"] or TOMBSTONE_S_MAX
        return Record(
            job=pickle.dumps(state | {"next_run_time": next_run}, PICKLE_PROTOCOL),
            schedule=self.schedule,
            next_run=next_run and next_run.astimezone(UTC),
            last_run=self.last_run,
            tombstone_s=min(TOMBSTONE_S_MIN + grace_s, TOMBSTONE_S_MAX),
            reached=self.reached,
        )

    def with_schedule(self, schedule: str) -> Self:
        return msgspec.structs.replace(self, schedule=schedule)

    def rewound(self, now: datetime) -> Record:
        """Return the record of a job that continues from `now`, although it has run later."""
        state = self.state()
        record = Record(schedule=self.schedule, reached=self.last_run)
        next_run = state["trigger"].get_next_fire_time(None, now)
        return record.with_job(state | {"next_run_time": next_run})

    def caught_up(self) -> Record:
        """Return the record for a clock that is at `reached` again, without the firings so far."""
        return Record(schedule=self.schedule, last_run=self.reached).with_job(self.state())

    def tombstone(self) -> Record:
        return Record(last_run=self.last_run, tombstone_s=self.tombstone_s)


class StoredJob(Job):
    """A job that was read from the store, and knows what has been modified since."""

    def __init__(self, record: Record, scheduler: object, alias: str) -> None:
        self._scheduler = scheduler
        self._jobstore_alias = alias
        self._stored = record.state()
        self.__setstate__(self._stored)

    def changes(self) -> dict[str, Any]:
        state = Job.__getstate__(self)
        return {name: value for name, value in state.items() if value is not self._stored[name]}


def schedule_digest(trigger: BaseTrigger, created_after: datetime | None = None) -> str:
    """Return a value that is equal for triggers that different processes define alike.

    An interval's start is left out if it is just the time at which the trigger was created.
    Without `created_after`, that is assumed of every start with a fraction of a second.
    """
    if isinstance(trigger, BaseCombiningTrigger):
        parts = [schedule_digest(each, created_after) for each in trigger.triggers]
        return digest(type(trigger), trigger.jitter, *parts)
    if isinstance(trigger, IntervalTrigger):
        is_implicit = _starts_at_creation(trigger, created_after)
        start = None if is_implicit else trigger.start_date.replace(microsecond=0)
        return digest(f"{trigger.interval} {start} {trigger.end_date} {trigger.jitter}")
    return digest(repr(trigger) if isinstance(trigger, CronTrigger) else trigger)


def _starts_at_creation(trigger: IntervalTrigger, created_after: datetime | None) -> bool:
    """Return whether the start is `now()`, or the default, which is one interval later.

    APScheduler does not record whether it was given a start.
    """
    start = trigger.start_date.astimezone(UTC)
    if not start.microsecond:
        return False
    if created_after is None:
        return True
    candidates = start, start - trigger.interval
    return any(created_after <= each <= datetime.now(UTC) for each in candidates)


def digest(*values: object) -> str:
    pickles = (pickle.dumps(value, PICKLE_PROTOCOL) for value in values)
    return hashlib.sha256(b"".join(pickles)).hexdigest()
