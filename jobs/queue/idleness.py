"""A worker's place among the idle workers of its queue. This module sends no requests.

A claim that leaves a runner without a job creates the worker's *idle key*. Whoever adds a job
deletes one such key, which wakes its worker.
"""

from enum import Enum, auto
from typing import NamedTuple


class State(Enum):
    """Whether a worker has an idle key, and whether it may wait to be woken."""

    BUSY = auto()  # it has no idle key
    IN_DOUBT = auto()  # the key may exist, because a claim is in flight or has failed
    REGISTERED = auto()  # the key exists, but the worker must claim again before it sleeps
    IDLE = auto()  # the key exists, and the worker will be woken for the next job
    POLLING = auto()  # no job is due, but the store is too full for an idle key


class Cause(Enum):
    """Why a worker's wait has ended."""

    CHOSEN = auto()  # its idle key was deleted
    TIMER = auto()  # the queue's timer has expired, or the watch may have missed that
    WORKERS_ENDED = auto()
    TIMEOUT = auto()
    INTERRUPTED = auto()


class Wakeup(NamedTuple):
    """The end of a wait."""

    cause: Cause
    revision: int = 0  # for WORKERS_ENDED, when the last of them did


class Idleness:
    """Tracks the state of one worker.

    Attributes:
        key: The idle key, or b"" if there is certainly none.
        revision: The revision at which the key was last known to exist, or 0.
        has_alarm: Whether the worker wakes itself for the next delayed job.
    """

    def __init__(self) -> None:
        self.state = State.BUSY
        self.key = b""
        self.revision = 0
        self.has_alarm = True

    def on_claim_sent(self) -> None:
        """Note a claim, which deletes the previous key unless it fails."""
        self._enter(State.IN_DOUBT if self.key else State.BUSY, self.key)

    def on_claim_uncertain(self, key: bytes) -> None:
        self._enter(State.IN_DOUBT, key)

    def on_key_found(self, key: bytes, revision: int) -> None:
        self._enter(State.IDLE if self.state is State.IDLE else State.REGISTERED, key, revision)

    def on_key_gone(self) -> None:
        self._enter(State.BUSY, b"")

    def on_jobs_claimed(self) -> None:
        self.has_alarm = True

    def on_drained(self, *, is_timer_set: bool, is_full: bool) -> None:
        """Note a claim that has left no due job. A full store may be unable to set the timer."""
        if self.state is State.REGISTERED and (is_timer_set or is_full):
            self.state = State.IDLE
        elif is_full:
            self.state = State.POLLING

    def on_wakeup(self, cause: Cause, *, is_alarm_due: bool) -> None:
        """Give up an alarm that has rung, so that only the worker that gets the job sets another.

        Otherwise all idle workers would race for every delayed job.
        """
        if cause is not Cause.TIMEOUT:
            self.has_alarm = True
        elif is_alarm_due:
            self.has_alarm = False

    def _enter(self, state: State, key: bytes, revision: int = 0) -> None:
        self.state = state
        self.key = key
        self.revision = revision
