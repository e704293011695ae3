"""The steps that read and write the keys of a scheduler, for both kinds of clerk.

job/NAME//state          a `JobState`, as JSON
job/NAME//success        the last `Success`, which older versions would drop from the state
job/NAME//claim/CLAIM    attached to the lease of a running attempt
history/NAME//SLOT       the latest attempts, in a ring
"""

from collections.abc import Iterable
from itertools import groupby
from typing import Any

from msgspec import json

from ...kv.clerk import op
from ...kv.clerk.op import Request, Text
from ...kv.clerk.txn import Steps
from ...kv.commands.transaction import Compare
from .common import key_prefix, together
from .firings import Attempt, Definition, Draft, ScheduledJob, latest_success

HISTORY_MAX = 1_000
"""How many attempts of each job stay on record."""


class JobStore:
    """The jobs of one named scheduler. Its steps need a clerk with the bytes codec."""

    def __init__(self, name: Text) -> None:
        self.prefix = key_prefix(name, b"job")
        self._history = key_prefix(name, b"history")

    def job_of(self, key: bytes) -> str:
        return key.removeprefix(self.prefix).partition(b"//")[0].decode(errors="replace")

    def claim_key(self, job: str, claim: str) -> bytes:
        return self.prefix + key_prefix(job, b"claim") + claim.encode()

    def load(self, job: str) -> Steps[Draft]:
        read = op.sort(self.prefix + _directory(job))
        revision, (_, (items, now_ms)) = yield together(read, op.wall_clock())
        return Draft(job, items, now_ms, revision)

    def save(
        self, draft: Draft, when: Iterable[Compare] = (), then: Iterable[Request[Any]] = ()
    ) -> Steps[bool]:
        """Write a changed state, and run `then`. Return False if the stored state has changed."""
        directory, stored, value = _directory(draft.name), draft.stored, json.encode(draft.state)
        if stored and stored.value == value:
            return True
        key = self.prefix + directory + b"state"
        records = [
            op.put(self._record_key(draft.name, each.number), json.encode(each))
            for each in draft.attempts
        ]
        success = latest_success(draft.attempts, draft.success)
        if success != draft.stored_success:
            records.append(op.put(self.prefix + directory + b"success", json.encode(success)))
        is_unchanged = op.mod_revision(key) == (stored.mod_revision if stored else 0)
        result = yield op.txn([is_unchanged, *when], [op.put(key, value), *records, *then])
        return bool(result.succeeded)

    def register(self, job: Definition) -> Steps[int]:
        """Store a job's schedule, and return the time from which it applies."""
        while True:
            draft = yield from self.load(job.name)
            draft.state.adopt(job.schedule, draft.now_ms)
            if (yield from self.save(draft)):
                return draft.now_ms

    def trigger(self, job: str) -> Steps[bool]:
        """Add a manual firing, unless one is waiting. Return False if the job is unknown."""
        while (draft := (yield from self.load(job))).stored:
            draft.state.triggered_ms = draft.state.triggered_ms or draft.now_ms
            if (yield from self.save(draft)):
                return True
        return False

    def jobs(self) -> Steps[list[ScheduledJob]]:
        _, (_, (items, now_ms)) = yield together(op.sort(self.prefix), op.wall_clock())
        groups = groupby(items, lambda item: self.job_of(item.key))
        drafts = [Draft(job, list(group), now_ms) for job, group in groups]
        return [draft.state.status(draft.name) for draft in drafts if draft.stored]

    def history(self, job: str) -> Steps[list[Attempt]]:
        state, history = self.prefix + _directory(job), self._history + _directory(job)
        _, (_, (items, records)) = yield together(op.sort(state), op.sort(history))
        # Those may be in two regions, and the clock must be that of the state's region.
        _, (_, (now_ms, _)) = yield together(op.wall_clock(), op.contains(state))
        return _merge([record.value for record in records], Draft(job, items, now_ms))

    def recent(self, draft: Draft, count: int) -> Steps[list[Attempt]]:
        """Return a job's last `count` attempts, oldest first."""
        if draft.state.last is None:
            return []
        numbers = range(1, draft.state.last.number + 1)[-count:]
        reads = [op.get(self._record_key(draft.name, number), None) for number in numbers]
        _, (_, records) = yield together(*reads)
        return _merge([record for record in records if record], draft)[-count:]

    def remove(self, job: str) -> Steps[bool]:
        deletions = [
            op.delete_prefix(each + _directory(job)) for each in (self.prefix, self._history)
        ]
        return any((yield op.txn(then=deletions)).results)

    def _record_key(self, job: str, number: int) -> bytes:
        return self._history + _directory(job) + b"%d" % (number % HISTORY_MAX)


def _merge(records: list[bytes], draft: Draft) -> list[Attempt]:
    """Decode and sort records of the history, with the losses that nobody has recorded yet."""
    stored = [json.decode(record, type=Attempt) for record in records]
    attempts = {each.number: each for each in stored + draft.attempts}
    return [attempts[number] for number in sorted(attempts)]


def _directory(job: str) -> bytes:
    return key_prefix(job, b"").removesuffix(b"/")
