"""Claims and runs a scheduler's jobs in one process."""

import asyncio
import logging
import math
import secrets
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from contextvars import ContextVar
from functools import partial

from ...client.clerk import AsyncClerk
from ...client.errors import ClerkClosed, KvorumError, NoSuchSpace, PermissionDenied
from ...client.lease import AsyncLease, state_of
from ...client.link import drive
from ...client.recipes.base import is_sharded
from ...client.recipes.common import LeaseHolder, deadline_after
from ...client.watch import AsyncWatch
from ...concurrency.forks import current_process
from ...concurrency.groups import AsyncGroup
from ...kv.clerk import op
from ...kv.clerk.op.values import to_seconds
from ...kv.commands.transaction import Compare
from ...platforms.clocks import monotonic
from ..common import process_name, seconds_until
from ..reads import read_clock
from ..runners.calls import SAW_LOSS, Call, Failure, RunArgument, UnusableFunction
from ..runners.inline import AsyncInlineRunner
from ..runners.process import AsyncProcessRunner, AsyncRunner
from ..runners.stacks import STACK_WAIT_S
from ..wakeups import AsyncWakeups
from .firings import Definition, Draft, Outcome
from .keys import JobStore

logger = logging.getLogger("kvorum")

RETRY_S = 1.0
"""The pause after a failed request."""

_running_for = ContextVar[object]("kvorum_scheduler", default=None)
"""In a job's function, the runner that has called it."""


class AsyncRun(LeaseHolder[AsyncLease]):
    """One attempt at one firing of a scheduled job, which the job's function receives.

    Once `is_lost` has been True, or `check` has raised, the attempt ends as lost, whether the
    function then returns, raises or is cancelled. Only the time limit still makes it fail.

    Attributes:
        name: The job's name.
        scheduled_at: When the firing was due, in the schedule's time zone. It is the same in all
            attempts, so other systems can use it to deduplicate.
        attempt: 1, plus the number of this firing's attempts that were lost.
        coalesced: How many missed firings before `scheduled_at` this one stands for as well.
        is_manual: Whether the firing comes from `trigger` or `clerk schedule run`.
        token: A fencing token for other systems, greater than that of the job's earlier attempts.
    """

    def __init__(self, argument: RunArgument, lease: AsyncLease) -> None:
        super().__init__(clerk=None, lease=lease)
        self.name = argument.name
        self.scheduled_at = argument.scheduled_at
        self.attempt = argument.attempt
        self.coalesced = argument.coalesced
        self.is_manual = argument.is_manual
        self.token = argument.token
        self._fence = argument.fence

    @property
    def fence(self) -> Compare:
        """A transaction condition that fails before another attempt can take over this run.

        Add it to the `when` list of a transaction, which may use any space.
        """
        return self._fence

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r} {self.scheduled_at} attempt={self.attempt}>"


class AsyncJobRunner:
    """Runs jobs from one `start` until the next `stop`.

    It visits a job when the job is due, and whenever one of its keys changes.
    """

    def __init__(
        self,
        clerk: AsyncClerk[bytes],
        store: JobStore,
        jobs: Mapping[str, Definition],
        ttl: op.Duration,
    ) -> None:
        self.process = current_process()
        self.is_stopping = False
        self._clerk = clerk
        self._store = store
        self._jobs = jobs
        self._ttl = ttl
        self._holder = process_name()
        self._since_ms: dict[str, int] = {}  # when this process registered each job
        self._due_after_ms: dict[str, int] = {}  # precedes `_since_ms` if firings were waiting
        self._watch: AsyncWatch | None = None
        self._abort_at = math.inf  # when the grace period ends, on the monotonic clock
        self._supervisors: set[AsyncWakeups] = set()  # one for each run in progress
        self._group = AsyncGroup()

    async def register(self, job: Definition) -> None:
        """Store a job's schedule."""
        self._since_ms[job.name] = await drive(self._store.register(job), self._clerk.call)

    def start(self) -> None:
        self._group.spawn(self._run, "kvorum-scheduler")

    def wake(self) -> None:
        """Look for new definitions."""
        if self._watch is not None:
            self._watch.request_progress()

    def stop(self, grace: float = math.inf) -> None:
        """Claim no more firings, and abort the runs that are in progress after `grace` seconds."""
        self._abort_at = min(self._abort_at, monotonic() + grace)
        for supervisor in self._supervisors.copy():
            supervisor.wake()
        self.is_stopping = True
        if self._watch is not None:
            self._watch.close()

    async def check_functions(self) -> None:
        """Raise TypeError unless child processes can load the functions that need one."""
        for job in list(self._jobs.values()):
            if job.options.processes:
                runner = AsyncProcessRunner(job.function)
                await runner.prepare()
                await runner.close()

    async def join(self, timeout: op.Duration | None) -> bool:
        if _running_for.get() is self:  # a job that stops its scheduler would wait for itself
            return self.is_stopping
        return await self._group.join(deadline_after(timeout))

    async def _run(self) -> None:
        try:
            while not self.is_stopping:
                try:
                    revision, _ = await read_clock(self._clerk, self._store.prefix)
                    async with self._clerk.watch(self._store.prefix, after=revision) as watch:
                        self._watch = watch
                        await self._follow(watch)
                except ClerkClosed:
                    return
                except KvorumError as error:
                    logger.warning(
                        "the scheduler cannot follow its jobs, and will retry: %s", error
                    )
                    await asyncio.sleep(RETRY_S)
        finally:
            self.is_stopping = True

    async def _follow(self, watch: AsyncWatch) -> None:
        visit_at: dict[str, float] = {}  # on the monotonic clock
        while not self.is_stopping:
            for job in list(self._jobs.values()):
                if visit_at.get(job.name, 0) <= monotonic():
                    visit_at[job.name] = deadline_after(await self._try_visit(job))
            timeout = min(visit_at.values(), default=math.inf) - monotonic()
            for event in await watch.poll_batch(timeout):
                visit_at.pop(self._store.job_of(event.key), None)

    async def _try_visit(self, job: Definition) -> float:
        try:
            return 0 if self.is_stopping else await self._visit(job)
        except ClerkClosed:
            raise
        except Exception as error:  # noqa: BLE001 - one job's state must not stop the others
            logger.warning("the scheduler cannot check job %r, and will retry: %s", job.name, error)
            return RETRY_S

    async def _visit(self, job: Definition) -> float:
        """Start the job's next attempt if it is due. Return the seconds until the next visit."""
        if job.name not in self._since_ms:
            await self.register(job)
            return 0
        draft = await drive(self._store.load(job.name), self._clerk.call)
        since_ms = min(self._since_ms[job.name], draft.now_ms)  # the clock may have gone back
        self._since_ms[job.name] = since_ms
        draft.state.follow_clock(job.schedule, since_ms, draft.now_ms)
        draft.state.adopt_again(job.schedule, since_ms, draft.now_ms)
        self._share_waiting(job, draft)
        due_ms = draft.state.due_ms(job, self._due_after_ms[job.name])
        if due_ms <= draft.now_ms and not self.is_stopping:
            await self._claim(job, draft)
            return 0
        # Saving records any attempts that were lost, and any change of the schedule or the clock.
        await drive(self._store.save(draft), self._clerk.call)
        return seconds_until(due_ms, draft.now_ms)

    def _share_waiting(self, job: Definition, draft: Draft) -> None:
        since_ms = self._since_ms[job.name]
        due_after_ms = min(self._due_after_ms.get(job.name, since_ms), since_ms)
        self._due_after_ms[job.name] = draft.state.share_waiting(job.schedule, due_after_ms)

    async def _claim(self, job: Definition, draft: Draft) -> None:
        claim = secrets.token_hex(8)
        due_after_ms = self._due_after_ms[job.name]
        attempt = draft.state.start(job, due_after_ms, draft.now_ms, claim, self._holder)
        draft.attempts.append(attempt)
        key = self._store.claim_key(job.name, claim)
        deadline = deadline_after(job.time_limit_s)
        # The claim must outlast the time limit until the failure has been recorded. Otherwise the
        # attempt would count as lost, and be repeated.
        claim_s = job.time_limit_s + STACK_WAIT_S + to_seconds(self._ttl, "ttl")
        lease = await self._clerk.lease(
            self._ttl, time_limit=claim_s if claim_s < math.inf else None
        )
        is_started = False
        try:
            procedure = self._store.save(draft, then=[op.put(key, b"", lease=lease)])
            if await drive(procedure, self._clerk.call):
                argument = RunArgument(
                    name=job.name,
                    scheduled_at=attempt.scheduled_at.astimezone(job.schedule.timezone),
                    attempt=attempt.attempt,
                    coalesced=attempt.coalesced,
                    is_manual=attempt.is_manual,
                    token=draft.revision,
                    fence=op.in_space(self._clerk.target.space, op.lease(key) == lease.id),
                    lease=lease.id,
                    ttl=lease.ttl,
                )
                execute = partial(self._execute, job, argument, lease, claim, deadline)
                try:
                    self._group.spawn(execute, "kvorum-scheduler")
                    is_started = True
                except RuntimeError as error:  # a lost attempt would be repeated at once
                    await self._report(AsyncRun(argument, lease), claim, Failure.of(error))
        finally:
            if not is_started:
                await _abandon(lease)

    async def _execute(
        self, job: Definition, argument: RunArgument, lease: AsyncLease, claim: str, deadline: float
    ) -> None:
        """Supervise one attempt, and record how it has ended."""
        run = AsyncRun(argument, lease)
        call = Call((run,) if job.takes_run else (), lambda: argument, lease)
        runner_type = AsyncProcessRunner if job.options.processes else AsyncInlineRunner
        runner = runner_type(job.function)
        outcome = Future[Failure | None]()
        try:
            AsyncGroup().spawn(partial(self._call, runner, call, outcome), f"kvorum-job-{job.name}")
        except RuntimeError as error:  # without an outcome, the claim would be renewed for ever
            outcome.set_result(Failure.of(error))
        try:
            await self._wait_for(outcome, deadline)
            if outcome.done():
                await self._conclude(job, run, claim, outcome.result(), deadline)
                return
            if deadline <= self._abort_at:
                failure = Failure.overdue(job.time_limit_s, await runner.stack())
                runner.abort()
                await self._report(run, claim, failure)
                lease.forget()
            else:
                logger.error("%r has exceeded its grace period, so the attempt is lost", run)
                runner.abort()
                await _abandon(lease)
            # A thread cannot be aborted, so it keeps running, and `stop` waits for it.
            await self._wait_for(outcome, math.inf)
        finally:
            lease.forget()
            if self.process.is_current:
                await runner.close()

    async def _call(self, runner: AsyncRunner, call: Call, outcome: Future[Failure | None]) -> None:
        _running_for.set(self)
        try:
            await runner.prepare()
            failure = await runner.run(call)
        except (UnusableFunction, OSError) as error:
            failure = Failure.of(error)
        # If the function has forked, only the parent process reports the outcome.
        if self.process.is_current:
            outcome.set_result(failure)

    async def _wait_for(self, outcome: Future[Failure | None], deadline: float) -> None:
        """Wait for a call's outcome, but only until its deadline or the end of the grace period."""
        wakeups = AsyncWakeups()
        outcome.add_done_callback(lambda _: wakeups.wake())
        self._supervisors.add(wakeups)
        try:
            while not outcome.done():
                seconds = min(deadline, self._abort_at) - monotonic()
                if seconds <= 0:
                    return
                await wakeups.wait(seconds)
        finally:
            self._supervisors.remove(wakeups)

    async def _conclude(
        self, job: Definition, run: AsyncRun, claim: str, failure: Failure | None, deadline: float
    ) -> None:
        """End an attempt whose function has returned or failed."""
        # A function that blocks this process can return before its time limit is noticed.
        if monotonic() >= deadline:
            await self._report(run, claim, failure or Failure.overdue(job.time_limit_s))
        # The claim may still exist after `is_lost`, because a new leader renews all leases.
        # Recording an outcome would then drop the work that the function has left unfinished.
        elif state_of(run.lease).was_reported_lost:
            is_repeated = job.may_retry(run.attempt)
            event = "was lost" if is_repeated else "was lost, and the firing is not repeated"
            _log_failure(run, failure or SAW_LOSS, event)
            await _abandon(run.lease)
        else:
            await self._report(run, claim, failure)

    async def _report(self, run: AsyncRun, claim: str, failure: Failure | None) -> None:
        if failure:
            _log_failure(run, failure, "has failed")
        await self._finish(run, claim, failure.summary if failure else "")

    async def _finish(self, run: AsyncRun, claim: str, failure: str) -> None:
        """Record a run's outcome. It keeps trying, because the firing would otherwise run again.

        It gives up after one TTL if the scheduler is stopping, or its user lacks the permission.
        """
        give_up_at = deadline_after(run.lease.ttl)
        while True:
            try:
                draft = await drive(self._store.load(run.name), self._clerk.call)
                if claim not in draft.state.claims or draft.leases[claim] != run.lease.id:
                    return  # it was lost, or an earlier try was applied
                outcome: Outcome = "failed" if failure else "succeeded"
                draft.attempts.append(draft.state.finish(claim, outcome, draft.now_ms, failure))
                # The run may have blocked this process's visits. Once the claim has ended, a
                # process that started meanwhile would skip the firings that are waiting here.
                self._share_waiting(self._jobs[run.name], draft)
                # In a sharded space, revoking would span regions, and lock keys that others read.
                is_separate = is_sharded(self._clerk)
                key = self._store.claim_key(run.name, claim)
                end = op.delete(key) if is_separate else op.revoke(run.lease)
                if await drive(self._store.save(draft, [run.fence], [end]), self._clerk.call):
                    if is_separate:
                        await _abandon(run.lease)
                    return
            except KvorumError as error:
                logger.warning("could not record the outcome of %r: %s", run, error)
                is_hopeless = isinstance(error, ClerkClosed | NoSuchSpace)
                # A user without its role can still renew the claim, so retrying forever would keep
                # other processes from running the job.
                has_deadline = self.is_stopping or isinstance(error, PermissionDenied)
                if is_hopeless or (has_deadline and monotonic() >= give_up_at):
                    return
                await asyncio.sleep(RETRY_S)


def _log_failure(run: AsyncRun, failure: Failure, event: str) -> None:
    attempt = f"attempt {run.attempt} at the firing {run.scheduled_at}"
    failure.log(attempt, f"of scheduled job {run.name!r} {event}")


async def _abandon(lease: AsyncLease) -> None:
    """Revoke a lease, ignoring errors. If the request fails, the lease expires on its own."""
    with suppress(KvorumError):
        await lease.revoke()
