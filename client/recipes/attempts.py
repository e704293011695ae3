"""The state of an attempt at a job, and of all attempts of one worker. This sends no requests."""

import logging
import math
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Generic
from weakref import WeakValueDictionary, finalize

from ...actors.clerk.forks import after_fork, current_process
from ...kv.clerk import op
from ...kv.clerk.op.compares import AllOf
from ...kv.clerk.op.values import Codec, V, decode_value
from ...kv.commands.transaction import Compare
from ..errors import LeaseExpired, UsageError
from ..hints import ProcessLocal
from .background import AsyncWakeups, Wakeups
from .claims import SURVEY_S, BaseClaimer, Claim, Ending
from .tickets import CLAIM_EXPIRED, Step, Ticket, Tickets, describe_failure

logger = logging.getLogger("kvorum")

BATCH_S = 0.07
"""A runner claims ahead for this long, and a completion waits this long to share that write."""

HOARD_S = 0.2
"""Claimed jobs that have not started after this long go back to the queue."""

RETRY_S = 1.0
"""The pause after a failed request."""

HOLD_OFF_S, HOLD_OFF_POLL_S = 5 * SURVEY_S, 0.02
"""For how long a worker waits for another of its process that makes no progress, and its pauses."""

WAIT_S_MAX = 3_600

_workloads = WeakValueDictionary[int, "Workload"]()
"""Those of this process. A job that crashes it loses the claims of all of them."""

after_fork(_workloads.clear)


class BaseJob(ProcessLocal, Generic[V]):
    """The state of an attempt."""

    _instead = "pass its `value`, and its `fence` to guard writes"

    def __init__(
        self, codec: Codec[V], claimer: BaseClaimer, claim: Claim, time_limit: float
    ) -> None:
        self.id = claim.ticket.id.decode()
        self.attempt = claim.ticket.failures + 1
        self._codec = codec
        self._claimer = claimer
        self._claim = claim
        self._process = current_process()
        self._deadline = time.monotonic() + time_limit  # on the monotonic clock
        self._is_finished = False
        self._was_done_called = False
        self._unconfirmed_step: Step | None = None
        self._on_dropped: Any = None

    @property
    def value(self) -> V:
        """The job's value, decoded by the clerk's codec."""
        return decode_value(self._codec, self._claim.ticket.id, self._claim.value)

    @property
    def is_lost(self) -> bool:
        """Whether this attempt has ended, or another worker may have claimed the job."""
        return self._is_finished or time.monotonic() >= self._deadline or self._claim.lease.is_lost

    def check(self) -> None:
        """Raise `LeaseExpired` if `is_lost`.

        The claim can still expire right after this check. To guard a write, use `fence` instead.
        """
        if self.is_lost:
            raise LeaseExpired(f"the claim on job {self.id!r} has ended")

    @property
    def fence(self) -> Compare:
        """A transaction condition that holds only during this attempt.

        Add it to the `when` list of a transaction, which may use any space.
        """
        is_taken = op.in_space(self._claimer.space, op.exists(self._claim.key))
        return AllOf.of(is_taken, self._claimer.guard(self._claim.lease.id))

    def __repr__(self) -> str:
        state = "finished" if self._is_finished else "lost" if self.is_lost else "claimed"
        return f"<{type(self).__name__} {self.id!r} {state}>"

    def _own_lease(self) -> None:
        """Let the claim expire if the application drops this job, and free the lease at its end."""
        self._on_dropped = finalize(self, self._claim.lease._invalidate)  # noqa: SLF001
        self._on_dropped.atexit = False

    def _on_ended(self) -> None:
        if self._on_dropped and self._on_dropped.detach():
            self._claimer.close(is_reusable=self._unconfirmed_step is None)

    def _step_after(self, error: BaseException | None) -> Step | None:
        """Return what is left to do once the handler of `work` has returned or raised `error`."""
        if self._is_finished:
            return self._unconfirmed_step
        self._is_finished = True
        if error is None and not self._was_done_called:
            return Step(self._claim.key, None)
        return self._failure(error)

    def _failure(self, error: BaseException | str | None) -> Step:
        text = describe_failure("its completion failed" if error is None else error)
        return self._claimer.tickets.fail(self._claim.key, text)

    def _check_unfinished(self) -> None:
        if self._is_finished:
            raise UsageError(f"{self!r} was already completed or requeued")


class Workload:
    """Follows a worker's claims until the cluster has confirmed their end, and wakes its parts.

    Threads share it without a lock. Whoever removes an item is responsible for it.

    Attributes:
        stop_at: When the grace period ends, on the monotonic clock.
        held: The claims whose ending the cluster has not confirmed.
    """

    def __init__(
        self,
        tickets: Tickets,
        concurrency: int,
        time_limit: float,
        new_wakeups: Callable[[], Wakeups | AsyncWakeups],
    ) -> None:
        self.concurrency = concurrency
        self.time_limit = time_limit
        self.is_stopping = False
        self.stop_at = math.inf
        self.held: dict[bytes, Claim] = {}
        self.for_claims: Any = new_wakeups()
        self.for_runners: Any = new_wakeups()
        self.for_supervisor: Any = new_wakeups()
        self._tickets = tickets
        self._job_s = HOARD_S  # a moving average of the handler's duration
        self._claimed_at = 0.0
        self._started_at = time.monotonic()
        self._solo = b""  # the key of the latest job that had to run alone
        self._reserved_until = 0.0  # the process's other workers make way for a suspect
        self._is_claiming_alone = False
        self._unshared: set[bytes] = set()  # claims that predate the process's other workers
        self._unstarted = deque[Claim]()
        self._running: dict[bytes, BaseJob[Any]] = {}
        self._unsent = deque[tuple[float, Ending]]()  # each with when it must be sent
        self._busy: set[bytes] = set()  # the jobs that have or await a runner
        _workloads[id(self)] = self
        for other in self._others():
            other._mark_as_shared()  # noqa: SLF001

    def stop_within(self, seconds: float) -> None:
        self.stop_at, self.is_stopping = min(self.stop_at, time.monotonic() + seconds), True
        for wakeups in self.for_supervisor, self.for_claims:
            wakeups.wake()

    def on_signal(self, grace: float) -> bool:
        """Begin the grace period, or end it. Return False if only the cluster delays the stop."""
        self.stop_within(0 if self.is_stopping else grace)
        return time.monotonic() < self.stop_at + RETRY_S

    def close(self) -> None:
        _workloads.pop(id(self), None)

    # Claiming

    @property
    def free(self) -> int:
        """How many more jobs could start now."""
        is_solo = self._solo in self._busy and self._solo in self.held
        return 0 if is_solo else max(0, self.concurrency - len(self._busy))

    @property
    def limit(self) -> int:
        """How many jobs to claim."""
        batch_max = self._tickets.batch_max
        ahead = self.concurrency * int(BATCH_S / max(self._job_s, BATCH_S / batch_max))
        return min(self.free + ahead, batch_max)

    def is_shared(self) -> bool:
        """Return whether this process has other workers, for a claim that is about to be sent."""
        self._is_claiming_alone = True  # first, for a worker that starts on another thread
        self._is_claiming_alone = len(_workloads) <= 1
        return not self._is_claiming_alone

    @property
    def is_held_off(self) -> bool:
        """Whether a crash would now count against a job of another worker in this process."""
        is_new = time.monotonic() < self._started_at + HOLD_OFF_S
        return any(other._holds_off(is_new=is_new) for other in self._others())  # noqa: SLF001

    def reserve_for(self, suspect: Ticket) -> bool:
        """Return whether a job that must run alone could start, once the unsent endings are sent.

        Before its last attempt, the other workers of the process must finish their jobs too.
        Otherwise it waits only for their suspects, and not for long, as they may be waiting for it.
        """
        now, others = time.monotonic(), self._others()
        if not self._busy.isdisjoint(self.held.copy()) or self.is_held_off:
            return False
        if self._tickets.is_last_attempt(suspect):
            self._reserved_until = now + HOLD_OFF_S
            return not any(each._solo in each.held or each._busy for each in others)  # noqa: SLF001
        return not any(o._solo in o.held and now < o._claimed_at + HOLD_OFF_S for o in others)  # noqa: SLF001

    def accept(self, claims: list[Claim]) -> list[Ending]:
        """Pass claims to the runners, up to the first job that must run alone and would not.

        Return the endings that put back the others.
        """
        count = next((at for at, claim in enumerate(claims) if claim.ticket.is_solo), len(claims))
        is_alone, self._claimed_at = len(claims) == 1 and not self.held, time.monotonic()
        self.held.update({claim.key: claim for claim in claims})
        if self._is_claiming_alone:
            self._unshared.update([claim.key for claim in claims])
            self._is_claiming_alone = False
            if self._others():
                self._mark_as_shared()
        # A worker announces its jobs before it checks the others, so that two cannot both pass.
        if is_alone and not count:
            self._solo = claims[0].key
            count = int(self.reserve_for(claims[0].ticket))
        self._reserved_until = 0
        self._busy.update(keys := [claim.key for claim in claims[:count]])
        if self.is_held_off:
            self._busy.difference_update(keys)
            count = 0
        self._unstarted += claims[:count]
        if count:
            self.for_runners.wake(min(len(self._unstarted), self.concurrency))
            self.for_supervisor.wake()
        return list(map(self._return, claims[count:]))

    def _others(self) -> list["Workload"]:
        return [each for ref in _workloads.valuerefs() if (each := ref()) and each is not self]

    def _holds_off(self, *, is_new: bool) -> bool:
        solo = self.held.get(self._solo)
        if solo and self._tickets.is_last_attempt(solo.ticket) and not solo.lease.is_lost:
            return True
        is_unshared = self._is_claiming_alone or bool(self._unshared)
        return (is_new and is_unshared) or time.monotonic() < self._reserved_until

    def _mark_as_shared(self) -> None:
        claims = filter(None, map(self.held.get, self._unshared.copy()))
        self.send_later([claim.mark() for claim in claims], 0)

    # Running

    def next_claim(self) -> Claim | None:
        try:
            return self._unstarted.popleft()
        except IndexError:
            return None

    def start(self, job: BaseJob[Any]) -> bool:
        """Begin an attempt. If it is too late for that, put the job back and return False."""
        claim = job._claim  # noqa: SLF001
        self._running[claim.key] = job
        if not (self.is_stopping or job.is_lost):
            return True
        self._end(job, self._return(claim).step)
        self._release_runner(claim)
        return False

    def on_handled(self, job: BaseJob[Any], error: BaseException | None, seconds: float) -> bool:
        """End an attempt. Return False if its runner must exit, because it was given up."""
        self._job_s += (seconds - self._job_s) / 4
        is_own = self._end_if_overdue(job) or self._end(job, job._step_after(error))  # noqa: SLF001
        self._release_runner(job._claim)  # noqa: SLF001
        return is_own

    def give_up(self) -> None:
        """End the running attempts, and let the idle runners exit."""
        for job in list(self._running.values()):
            logger.warning("job %r is still running, and goes back to the queue", job.id)
            self._end(job, self._return(job._claim).step)  # noqa: SLF001
        self.for_runners.wake(self.concurrency)

    def _release_runner(self, claim: Claim) -> None:
        self._busy.discard(claim.key)
        if len(self._busy) < self.concurrency:
            self.for_claims.wake()

    def _end(self, job: BaseJob[Any], step: Step | None) -> bool:
        """End a running attempt, or return False. A step of None has already been taken."""
        claim, job._deadline = job._claim, 0  # noqa: SLF001
        if self._running.pop(claim.key, None) is None:
            return False
        if step is None:
            self._forget([claim.key])
        else:
            self.send_later([Ending(claim.lease.id, step)], 0 if self.is_stopping else BATCH_S)
        return True

    def _end_if_overdue(self, job: BaseJob[Any]) -> bool:
        if not 0 < job._deadline <= time.monotonic() or job._is_finished:  # noqa: SLF001
            return False
        logger.error("job %r has exceeded its time limit of %g s", job.id, self.time_limit)
        return self._end(job, job._failure(CLAIM_EXPIRED))  # noqa: SLF001

    def _return(self, claim: Claim) -> Ending:
        return Ending(claim.lease.id, self._tickets.requeue(claim.key))

    # Sending endings

    def tend(self, send: Callable[[list[Ending]], None], add_runner: Callable[[], None]) -> float:
        """Do what is due, and return the seconds until something else may be."""
        now = time.monotonic()
        times = [now + WAIT_S_MAX, self.stop_at]
        if self.time_limit < math.inf and self._busy:
            for job in (jobs := list(self._running.values())):
                if self._end_if_overdue(job):  # its handler may never return
                    add_runner()
                    self._release_runner(job._claim)  # noqa: SLF001
            times += now + self.time_limit, *(job._deadline for job in jobs if job._deadline > now)  # noqa: SLF001
        if self._unstarted and (self.is_stopping or now >= self._claimed_at + HOARD_S):
            self._job_s = max(self._job_s, HOARD_S)
            while claim := self.next_claim():
                self._unsent.append((0, self._return(claim)))
                self._release_runner(claim)
        elif self._unstarted:
            times.append(self._claimed_at + HOARD_S)
        while (send_at := min([at for at, _ in self._unsent.copy()], default=math.inf)) <= now:
            send(self.take_unsent())
        return max(0, min(*times, send_at) - now)

    def take_unsent(self) -> list[Ending]:
        endings: list[Ending] = []
        with suppress(IndexError):
            while len(endings) < self._tickets.batch_max:
                endings.append(self._unsent.popleft()[1])
        return endings

    def take_last(self) -> list[Ending]:
        """Return the next endings of a worker that has given up. Whatever it holds goes back."""
        held = list(self.held.values())[: self._tickets.batch_max]
        return self.take_unsent() or list(map(self._return, held))

    def send_later(self, endings: list[Ending], seconds: float) -> None:
        send_at = time.monotonic() + seconds
        self._unsent += [(send_at, ending) for ending in endings]
        with suppress(IndexError):
            if self._unsent[0][0] >= send_at:  # or the supervisor already waits for an earlier time
                self.for_supervisor.wake()

    def on_sent(self, endings: list[Ending]) -> None:
        self._unshared.difference_update([step.key for _, step in endings])
        self._forget([step.key for _, step in endings if not step.is_mark])

    def _forget(self, keys: list[bytes]) -> None:
        for key in keys:
            self.held.pop(key, None)
            self._unshared.discard(key)
        if self.is_stopping:
            self.for_supervisor.wake()
