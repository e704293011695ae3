# Generated from client/recipes/async_job_store.py by `python -m tests.unasync`. Do not edit.
"""Reads and writes the keys of a scheduler.

job/NAME//state          a `JobState`, as JSON
job/NAME//claim/CLAIM    attached to the lease of a running attempt
history/NAME//SLOT       the latest attempts, in a ring
"""

from collections.abc import Iterable
from itertools import groupby
from typing import Any

from msgspec import json

from ...kv.clerk import op
from ...kv.clerk.op import Request, Text
from ...kv.commands.transaction import Compare
from .base import ClerkLike, read_clock, read_together
from .common import key_prefix
from .firings import Attempt, Draft

HISTORY_MAX = 1_000
"""How many attempts of each job stay on record."""


class JobStore:
    """The jobs of one named scheduler."""

    def __init__(self, clerk: ClerkLike[Any], name: Text) -> None:
        self.clerk = clerk.with_codec("bytes")
        self.prefix = key_prefix(name, b"job")
        self._history = key_prefix(name, b"history")

    def job_of(self, key: bytes) -> str:
        return key.removeprefix(self.prefix).partition(b"//")[0].decode(errors="replace")

    def claim_key(self, job: str, claim: str) -> bytes:
        return self.prefix + key_prefix(job, b"claim") + claim.encode()

    def load(self, job: str) -> Draft:
        read = op.sort(self.prefix + _directory(job))
        revision, (items, now_ms) = read_together(self.clerk, read, op.wall_clock())
        return Draft(job, items, now_ms, revision)

    def load_all(self) -> list[Draft]:
        _, (items, now_ms) = read_together(self.clerk, op.sort(self.prefix), op.wall_clock())
        groups = groupby(items, lambda item: self.job_of(item.key))
        return [Draft(job, list(group), now_ms) for job, group in groups]

    def save(
        self, draft: Draft, when: Iterable[Compare] = (), then: Iterable[Request[Any]] = ()
    ) -> bool:
        """Write a changed state, and run `then`. Return False if the stored state has changed."""
        directory, stored, value = _directory(draft.name), draft.stored, json.encode(draft.state)
        if stored and stored.value == value:
            return True
        key = self.prefix + directory + b"state"
        records = [
            op.put(
                self._history + directory + b"%d" % (each.number % HISTORY_MAX), json.encode(each)
            )
            for each in draft.attempts
        ]
        is_unchanged = op.mod_revision(key) == (stored.mod_revision if stored else 0)
        result = self.clerk.txn([is_unchanged, *when], [op.put(key, value), *records, *then])
        return result.succeeded

    def history(self, job: str) -> list[Attempt]:
        reads = [op.sort(prefix + _directory(job)) for prefix in (self.prefix, self._history)]
        _, (items, records) = read_together(self.clerk, *reads)  # perhaps from two regions
        _, now_ms = read_clock(self.clerk, self.prefix + _directory(job))
        stored = [json.decode(record.value, type=Attempt) for record in records]
        attempts = {each.number: each for each in stored + Draft(job, items, now_ms).attempts}
        return [attempts[number] for number in sorted(attempts)]

    def remove(self, job: str) -> bool:
        deletions = [
            op.delete_prefix(each + _directory(job)) for each in (self.prefix, self._history)
        ]
        return any((self.clerk.txn(then=deletions)).results)


def _directory(job: str) -> bytes:
    return key_prefix(job, b"").removesuffix(b"/")
