"""The procedures that read and write the keys of a scheduler, for both kinds of clerk.

job/NAME//state          a `JobState`, as JSON
job/NAME//success        the last `Success`, which the history may have forgotten
job/NAME//claim/CLAIM    attached to the lease of a running attempt
history/NAME//SLOT       the latest attempts, in a ring
"""

from collections.abc import Iterable
from itertools import groupby
from typing import Any

from msgspec import json

from ...client.recipes.common import key_prefix, together
from ...kv.clerk import op
from ...kv.clerk.op import Request, Text
from ...kv.clerk.txn_buffer import RequestProcedure
from ...kv.commands.transaction import Compare
from .firings import Attempt, Definition, Draft, ScheduledJob, latest_success

HISTORY_MAX = 1_000
"""How many attempts of each job stay on record."""


class JobStore:
    """The jobs of one named scheduler. Its procedures need a clerk with the bytes codec."""

    def __init__(self, name: Text) -> None:
        self.prefix = key_prefix(name, b"job")
        self._history = key_prefix(name, b"history")

    def job_of(self, key: bytes) -> str:
        return key.removeprefix(self.prefix).partition(b"//")[0].decode(errors="replace")

    def claim_key(self, job: str, claim: str) -> bytes:
        return self.prefix + key_prefix(job, b"claim") + claim.encode()

    def load(self, job: str) -> RequestProcedure[Draft]:
        read = op.sort(self.prefix + _directory(job))
        revision, transaction = yield together(read, op.wall_clock())
        items, now_ms = transaction.results
        return Draft(job, items, now_ms, revision)

    def save(
        self, draft: Draft, when: Iterable[Compare] = (), then: Iterable[Request[Any]] = ()
    ) -> RequestProcedure[bool]:
        """Write a changed state, and run `then`. Return False if the stored state has changed."""
        directory = _directory(draft.name)
        stored = draft.stored
        value = json.encode(draft.state)
        if stored and stored.value == value:
            return True
        key = self.prefix + directory + b"state"
        records = [
            op.put(self._record_key(draft.name, each.number), json.encode(each))
            for each in draft.attempts
        ]
        success = latest_success(draft.attempts, draft.success)
        if success != draft.success:
            records.append(op.put(self.prefix + directory + b"success", json.encode(success)))
        is_unchanged = op.mod_revision(key) == (stored.mod_revision if stored else 0)
        result = yield op.txn([is_unchanged, *when], [op.put(key, value), *records, *then])
        return bool(result.succeeded)

    def register(self, job: Definition) -> RequestProcedure[int]:
        """Store a job's schedule, and return the time from which it applies."""
        while True:
            draft = yield from self.load(job.name)
            draft.state.adopt(job.schedule, draft.now_ms)
            if (yield from self.save(draft)):
                return draft.now_ms

    def trigger(self, job: str) -> RequestProcedure[bool]:
        """Add a manual firing, unless one is waiting. Return False if the job is unknown."""
        while True:
            draft = yield from self.load(job)
            if not draft.stored:
                return False
            draft.state.triggered_ms = draft.state.triggered_ms or draft.now_ms
            if (yield from self.save(draft)):
                return True

    def jobs(self) -> RequestProcedure[list[ScheduledJob]]:
        _, transaction = yield together(op.sort(self.prefix), op.wall_clock())
        items, now_ms = transaction.results
        groups = groupby(items, lambda item: self.job_of(item.key))
        drafts = [Draft(job, list(group), now_ms) for job, group in groups]
        return [draft.state.status(draft.name) for draft in drafts if draft.stored]

    def history(self, job: str) -> RequestProcedure[list[Attempt]]:
        state_prefix = self.prefix + _directory(job)
        history_prefix = self._history + _directory(job)
        _, transaction = yield together(op.sort(state_prefix), op.sort(history_prefix))
        items, records = transaction.results
        # The state and the history may be in different regions. The time must come from the
        # state's region, so a second request reads it together with a key of that region.
        _, transaction = yield together(op.wall_clock(), op.contains(state_prefix))
        now_ms, _ = transaction.results
        return _merge([record.value for record in records], Draft(job, items, now_ms))

    def recent(self, draft: Draft, count: int) -> RequestProcedure[list[Attempt]]:
        """Return a job's last `count` attempts, oldest first."""
        if draft.state.last is None:
            return []
        numbers = range(1, draft.state.last.number + 1)[-count:]
        reads = [op.get(self._record_key(draft.name, number), None) for number in numbers]
        _, transaction = yield together(*reads)
        records = [record for record in transaction.results if record]
        return _merge(records, draft)[-count:]

    def remove(self, job: str) -> RequestProcedure[bool]:
        deletions = [
            op.delete_prefix(each + _directory(job)) for each in (self.prefix, self._history)
        ]
        transaction = yield op.txn(then=deletions)
        return any(transaction.results)

    def _record_key(self, job: str, number: int) -> bytes:
        return self._history + _directory(job) + b"%d" % (number % HISTORY_MAX)


def _merge(records: list[bytes], draft: Draft) -> list[Attempt]:
    """Decode and sort records of the history, with the losses that nobody has recorded yet."""
    stored = [json.decode(record, type=Attempt) for record in records]
    attempts = {each.number: each for each in stored + draft.attempts}
    return [attempts[number] for number in sorted(attempts)]


def _directory(job: str) -> bytes:
    return key_prefix(job, b"").removesuffix(b"/")
