"""Finds the scheduled and delayed jobs that a wrong clock has put impossibly far ahead."""

import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import product

from msgspec import DecodeError, json

from ...client import Clerk, KvorumError, Target, op
from ...client.recipes.base import read_together
from ...client.recipes.discovery import QUEUE_MARK, list_keys
from ...client.recipes.firings import JobState
from ...client.recipes.schedules import to_datetime
from ...client.recipes.tickets import Tickets
from .checks import CLUSTER, FAILED, OK, SKIPPED, Finding

SEARCH_S = 3.0
"""Jobs can be under any prefix, so all keys are listed, but for no longer than this."""

RANGES = (b"scheduler//", b""), (b"", b"scheduler//")
"""All keys, starting with the default scheduler's, so that a large store cannot hide them."""

FIX = (
    "Correct the clocks of the nodes, and start a process that defines the job or takes from the"
    " queue. It then reschedules the job."
)


def check_jobs(target: Target) -> list[Finding]:
    """Search every space for jobs that were scheduled at a time that has not come yet."""
    deadline, findings = time.monotonic() + SEARCH_S, []
    try:
        with Clerk(target, timeout=SEARCH_S) as clerk:
            for name, keys in product(("", *(space.name for space in clerk.spaces())), RANGES):
                for detail in _search(clerk.space(name), keys, deadline):
                    where = f" in space {name}" if name else ""
                    findings.append(Finding("jobs", CLUSTER, FAILED, detail + where, FIX))
    except (KvorumError, TimeoutError) as error:
        return findings or [Finding("jobs", CLUSTER, SKIPPED, str(error))]
    return findings or [Finding("jobs", CLUSTER, OK, "none is scheduled impossibly far ahead")]


def _search(clerk: Clerk, key_range: tuple[bytes, bytes], deadline: float) -> Iterator[str]:
    for keys in list_keys(clerk, key_range):
        for key in keys:
            if key.endswith(QUEUE_MARK):
                yield from _check_queue(clerk, key.removesuffix(QUEUE_MARK))
            elif b"//job/" in key and key.endswith(b"//state"):
                yield from _check_job(clerk, key)
        if time.monotonic() > deadline:
            raise TimeoutError("there are too many keys to search")


def _check_job(clerk: Clerk, key: bytes) -> Iterator[str]:
    _, (value, now_ms) = read_together(clerk, op.get(key, b""), op.wall_clock())
    with suppress(DecodeError):  # the key has been deleted, or belongs to an application
        if (state := json.decode(value, type=JobState)).is_ahead(now_ms):
            name = key.removesuffix(b"//state").decode(errors="replace")
            scheduler, _, job = name.partition("//job/")
            when = f"{to_datetime(state.next_ms):%Y-%m-%d %H:%M} UTC"
            yield f"job {job!r} of {scheduler!r} is scheduled impossibly far ahead, at {when}"


def _check_queue(clerk: Clerk, name: bytes) -> Iterator[str]:
    start, end = Tickets(name + QUEUE_MARK, None, 0).future_starts(clerk.call(op.wall_clock()))
    if count := clerk.count(start=start, end=end):
        queue = name.decode(errors="replace")
        yield f"queue {queue!r} has jobs that are delayed impossibly far ahead ({count:,})"
