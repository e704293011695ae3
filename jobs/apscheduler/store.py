"""The job store."""

import heapq
import math
import re
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from apscheduler.events import EVENT_SCHEDULER_PAUSED
from apscheduler.job import Job
from apscheduler.jobstores.base import BaseJobStore, ConflictingIdError, JobLookupError
from apscheduler.schedulers.base import BaseScheduler
from apscheduler.triggers.date import DateTrigger
from apscheduler.util import ref_to_obj

from ...client import KvorumError, Transaction, op
from ..integration import Database, connector, is_impossible
from .claim import ClaimedFirings, ClaimRequest
from .pools import are_pools_closed, needs_pool
from .record import TOMBSTONE_S_MAX, Record, StoredJob, digest, logger, schedule_digest
from .timetable import RETRY_S, Entry, Timetable

CLAIMS_MAX = 100
"""How many jobs are claimed at a time."""

CLAIM_WAIT_S = 0.1
"""How long claims may block the scheduler or its event loop. Slower ones wake it later."""

SLEEP_S_MAX = 3600

TRIGGER_AGE_MAX = timedelta(minutes=1)
"""How long before `add_job` an application is assumed to have created the trigger, at most."""

GENERATED_ID = re.compile(r"[0-9a-f]{12}4[0-9a-f]{3}[89ab][0-9a-f]{15}")  # uuid4().hex


class KvorumJobStore(BaseJobStore):
    """A job store for any number of schedulers. Each firing runs in only one of them.

    Jobs are pickled, so whoever can write to `prefix` can run code in every scheduler.

    Args:
        database: A URL or addresses as for `Clerk`, a blocking clerk, or a function that returns
            one. The store never closes the clerk.
        prefix: The prefix of the store's keys. Schedulers with the same prefix share their jobs.
    """

    def __init__(self, database: Database = None, prefix: str = "apscheduler/") -> None:
        if not isinstance(prefix, str):
            raise TypeError(f"the prefix must be a string, not {prefix!r}")
        self._connect = connector(database)
        self._prefix = prefix
        self._timetable: Timetable | None = None
        self._claims: list[ClaimRequest] = []
        self._claims_lock = threading.Lock()  # the scheduler serializes every call but a pause
        self._finished: set[str] = set()  # the jobs whose last firing is being submitted
        self._conflicting: Job | None = None  # `replace_existing` passes it to update_job next
        self._declarations = Counter[str]()
        self._created_at = datetime.now(UTC)

    def start(self, scheduler: BaseScheduler, alias: str) -> None:
        self.shutdown()  # the scheduler does not do that when its start fails
        super().start(scheduler, alias)
        self._declarations.clear()
        self._timetable = Timetable(self._connect, self._key(""), self._wake)
        scheduler.add_listener(self._undo_claims, EVENT_SCHEDULER_PAUSED)

    def shutdown(self) -> None:
        if self._timetable:
            self._timetable.stop()
            self._timetable = None
            self._scheduler.remove_listener(self._undo_claims)
            self._undo_claims()

    def get_due_jobs(self, now: datetime) -> list[Job]:
        """Claim due firings and return their jobs, which the caller must run."""
        now = now.astimezone(UTC)  # local times compare incorrectly in a repeated hour
        with self._claims_lock:
            if not self._unextended_claims():
                self._follow_clock(now)
                due = [entry for entry in self._entries() if entry.claim_at <= now.timestamp()]
                for entry in heapq.nsmallest(CLAIMS_MAX, due, key=lambda entry: entry.claim_at):
                    self._claim(entry, now)
                wait([claim.future for claim in self._unextended_claims()], CLAIM_WAIT_S)
            if are_pools_closed():  # the exit may have begun during a claim
                self._give_back([claim for claim in self._claims if claim.needs_pool])
            done = self._take_completed_claims(now)
        jobs = [claim.job for claim in done if claim.finish(now)]
        self._finished = {job.id for job in jobs if job.trigger.following is None}
        return jobs

    def get_next_run_time(self) -> datetime | None:
        self._finished.clear()  # the scheduler asks once it has submitted the due jobs
        if self._unextended_claims():
            return None
        earliest = min((entry.claim_at for entry in self._entries()), default=math.inf)
        return datetime.fromtimestamp(min(earliest, time.time() + SLEEP_S_MAX), UTC)

    def lookup_job(self, job_id: str) -> Job | None:
        key = self._key(job_id)
        record = Record.decode(key, self._connect().get(key))
        return self._load(record) if record.job else None

    def get_all_jobs(self) -> list[Job]:
        never, jobs = datetime.max.replace(tzinfo=UTC), []
        for key, record in sorted(self._scan(), key=lambda pair: pair[1].next_run or never):
            try:
                jobs.append(self._load(record))
            except Exception as error:  # noqa: BLE001 - unpickling can raise anything
                logger.warning("this process cannot load %r: %r", key, error)
        return jobs

    def add_job(self, job: Job) -> None:
        state = job.__getstate__()
        schedule = self._declared_schedule(job)

        def add(record: Record) -> Record:
            if record.job:
                self._conflicting = job
                raise ConflictingIdError(job.id)
            return record.with_schedule(schedule).with_job(state)

        may_lack_id = GENERATED_ID.fullmatch(job.id) and self._is_declaration(job)
        if may_lack_id and (shared_id := self._shared_id(job)):
            job.id = shared_id
            self._replace(job)
        else:
            self._change(self._key(job.id), add)

    def update_job(self, job: Job) -> None:
        def update(record: Record) -> Record:
            if not record.job:
                raise JobLookupError(job.id)
            # Writing back unmodified fields would revert the changes of other processes.
            changes = job.changes() if isinstance(job, StoredJob) else job.__getstate__()
            if "trigger" in changes:
                record = record.with_schedule(self._schedule(job))
            return record.with_job(record.state() | changes)

        if job is self._conflicting:
            self._conflicting = None
            self._replace(job)
        elif not isinstance(job.trigger, ClaimedFirings):  # a claim has updated its job already
            self._change(self._key(job.id), update)

    def remove_job(self, job_id: str) -> None:
        def remove(record: Record) -> Record:
            if not record.job:
                raise JobLookupError(job_id)
            return record.tombstone()

        if job_id not in self._finished:  # otherwise its claim has removed it already
            self._change(self._key(job_id), remove)

    def remove_all_jobs(self) -> None:
        for key, _ in self._scan():
            self._change(key, Record.tombstone)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} prefix={self._prefix!r}>"

    def _follow_clock(self, now: datetime) -> None:
        """Reschedule the jobs that ran while a clock was far ahead."""
        for entry in self._entries():
            old = entry.record
            try:
                if old.last_run and is_impossible(self._connect(), old.last_run, now):
                    new = old.rewound(now)
                elif old.reached and old.next_run and old.next_run <= old.reached <= now:
                    new = old.caught_up()
                else:
                    continue
                entry.postpone(now.timestamp() + RETRY_S)
                put = op.put(entry.key, new.encode(), ttl=new.ttl)
                self._connect().submit(
                    op.txn([op.mod_revision(entry.key) == entry.revision], [put])
                )
            except KvorumError as error:
                logger.warning("cannot read the cluster's clock: %s", error)
                return
            except Exception as error:  # noqa: BLE001 - unpickling can raise anything
                logger.warning("leaving %r to other processes: %r", entry.key, error)

    def _claim(self, entry: Entry, now: datetime) -> None:
        try:
            job = self._load(entry.record)
            # The scheduler would remove a job whose executor it lacks.
            executor = self._scheduler._lookup_executor(job.executor)  # noqa: SLF001 - no public API
            is_pooled = needs_pool(job, executor)
            if is_pooled and are_pools_closed():
                logger.warning("leaving %r to other processes: Python is exiting", entry.key)
                entry.postpone()
                return
            claim = ClaimRequest(self._connect(), entry, job, now, needs_pool=is_pooled)
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            logger.warning("leaving %r to other processes: %r", entry.key, error)
            entry.postpone(now.timestamp() + self._scheduler.jobstore_retry_interval)
        else:
            self._claims.append(claim)
            claim.future.add_done_callback(self._wake)

    def _unextended_claims(self) -> list[ClaimRequest]:
        """Return the claims that must finish before new ones begin.

        Waiting for extensions too would let a job with a short interval delay all the others.
        """
        return [claim for claim in self._claims if not claim.is_extended]

    def _take_completed_claims(self, now: datetime) -> list[ClaimRequest]:
        """Remove and return the claims that have their outcome and need no extension."""
        completed = []
        for claim in [claim for claim in self._claims if claim.future.done()]:
            if claim.extend(now):
                claim.future.add_done_callback(self._wake)
            else:
                self._claims.remove(claim)
                completed.append(claim)
        return completed

    def _undo_claims(self, _event: object = None) -> None:
        with self._claims_lock:
            self._give_back(self._claims)

    def _give_back(self, claims: list[ClaimRequest]) -> None:
        self._claims = [claim for claim in self._claims if claim not in claims]
        requests = [request for claim in claims for request in claim.undo()]
        with suppress(KvorumError):
            wait([self._connect().submit(request) for request in requests], RETRY_S)

    def _wake(self, _future: object = None) -> None:
        with suppress(AttributeError, RuntimeError):  # the event loop is gone after a shutdown
            self._scheduler.wakeup()

    def _replace(self, job: Job) -> None:
        schedule = self._declared_schedule(job)

        def replace(record: Record) -> Record:
            state = job.__getstate__()
            if record.schedule == schedule and job.next_run_time is not None:
                state["next_run_time"] = next_run_time(record)
            return record.with_schedule(schedule).with_job(state)

        def next_run_time(record: Record) -> datetime | None:
            zone = getattr(job.trigger, "timezone", self._scheduler.timezone)
            return record.next_run and record.next_run.astimezone(zone)

        job.next_run_time = next_run_time(self._change(self._key(job.id), replace))

    def _declared_schedule(self, job: Job) -> str:
        """Mark a job that is added as paused, so that adding it normally counts as a change."""
        return self._schedule(job) if job.next_run_time else "paused"

    def _schedule(self, job: Job) -> str:
        # A job that is added before `start` reaches the store only then, which may be much later.
        added_after = self._created_at if self._is_starting else datetime.now(UTC)
        return schedule_digest(job.trigger, added_after - TRIGGER_AGE_MAX)

    @property
    def _is_starting(self) -> bool:
        return self._scheduler is not None and not self._scheduler.running

    def _is_declaration(self, job: Job) -> bool:
        """Return whether the job is added by start-up code, which every process runs."""
        try:
            ref_to_obj(job.func_ref)
        except LookupError:
            return True  # `@scheduled_job` runs before the function's name is bound
        return self._is_starting

    def _shared_id(self, job: Job) -> str | None:
        """Return the ID that the job got in the first process that declared it.

        The result is None if the application has evidently chosen the job's ID itself, because
        another declaration has used it. Otherwise a chosen UUID looks like a generated one.
        """
        name = digest(job.func_ref, job.name, job.args, job.kwargs, schedule_digest(job.trigger))
        self._declarations[name] += 1
        key, ttl = f"{self._prefix}ids/{name}/{self._declarations[name]}", None
        if isinstance(job.trigger, DateTrigger):
            remaining = job.trigger.run_date - datetime.now(UTC)
            ttl = max(0, remaining.total_seconds()) + TOMBSTONE_S_MAX
        db = self._connect().with_codec("text")
        if db.exists(self._key(job.id)) and db.get(key) != job.id:
            for item in db.scan(f"{self._prefix}ids/"):
                if item.value == job.id:  # no other job may be given this ID
                    db.delete(item.key)
            return None
        db.create(key, job.id, ttl=ttl)
        return db.get(key, str(job.id))

    def _change(self, key: bytes, change: Callable[[Record], Record]) -> Record:
        def attempt(transaction: Transaction[bytes]) -> Record:
            record = change(Record.decode(key, transaction.get(key)))
            transaction.put(key, record.encode(), ttl=record.ttl)
            return record

        return self._connect().transact(attempt)

    def _scan(self) -> list[tuple[bytes, Record]]:
        items = self._connect().scan(self._key(""))
        records = ((item.key, Record.decode(item.key, item.value)) for item in items)
        return [(key, record) for key, record in records if record.job]

    def _entries(self) -> list[Entry]:
        """Return the entries of the jobs that this process is not claiming."""
        entries = self._timetable.entries() if self._timetable else []
        claimed = {claim.key for claim in self._claims}
        return [entry for entry in entries if entry.key not in claimed]

    def _load(self, record: Record) -> StoredJob:
        return StoredJob(record, self._scheduler, self._alias)

    def _key(self, job_id: str) -> bytes:
        return f"{self._prefix}jobs/{job_id}".encode()
