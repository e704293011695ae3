"""The Prometheus metrics of queues and scheduled jobs."""

import logging
from collections.abc import Iterable, Iterator
from typing import Any

from prometheus_client.core import Metric
from prometheus_client.registry import Collector
from prometheus_client.samples import Sample

from ...client._sync.clerk import Clerk
from ...client.clerk import AsyncClerk
from ...client.errors import KvorumError
from ...client.recipes.common import key_prefix
from ...kv.clerk.op import Duration, Text
from ...kv.clerk.op.values import to_bytes
from .discovery import Names, Search, as_text
from .overview import Overview, read_overview
from .queues import QueueStatus
from .schedules import ScheduleStatus

logger = logging.getLogger("kvorum")

GAUGES = {
    "kvorum_jobs_up": "1 if the queues and scheduled jobs could be read.",
    "kvorum_jobs_search_complete": "0 until all keys have been searched for queues and schedulers.",
    "kvorum_queue_jobs": "Jobs by state: ready, delayed, running or dead.",
    "kvorum_queue_oldest_ready_age_seconds": "How long the oldest ready job has been due, or 0.",
    "kvorum_queue_workers": "Workers whose leases have not expired.",
    "kvorum_schedule_last_success_timestamp_seconds": "When the job last succeeded, or 0 if never.",
    "kvorum_schedule_last_outcome": "1 for the outcome of the last finished attempt.",
    "kvorum_schedule_failing": "1 if the job's last run has failed or was lost.",
    "kvorum_schedule_overdue": "1 if a firing has waited too long for a process or an earlier run.",
    "kvorum_schedule_running_seconds": "The age of the oldest run in progress, or 0.",
}


class JobCollector(Collector):
    """A `prometheus_client` collector of the metrics of queues and scheduled jobs.

    Each scrape reads from the cluster, over the collector's own connections. If that fails, it logs
    a warning and sets `kvorum_jobs_up` to 0, so the application's other metrics are still served.

    Args:
        clerk: A blocking or an asyncio clerk, which selects the cluster, the login and the space.
        *others: The clerks of further spaces.
        queues: The names of the queues, which are reported even while they are empty.
        schedulers: The names of the schedulers. That of `Scheduler(db)` is "scheduler". If neither
            queues nor schedulers are named, the collector searches the space for both.
        timeout: The timeout of each request. Keep it below that of the scrape.

    Raises:
        TypeError: `queues` or `schedulers` is not a list of names.
        ValueError: A name is invalid, or two clerks have the same space.

    Examples:
        >>> REGISTRY.register(JobCollector(db, queues=["mails"], schedulers=["scheduler"]))
    """

    def __init__(
        self,
        clerk: Clerk[Any] | AsyncClerk[Any],
        *others: Clerk[Any] | AsyncClerk[Any],
        queues: Iterable[Text] = (),
        schedulers: Iterable[Text] = (),
        timeout: Duration = 3.0,
    ) -> None:
        self._names = chosen_names(queues, schedulers)
        targets = [each.target for each in (clerk, *others)]
        if len({target.space for target in targets}) < len(targets):
            raise ValueError("two of the clerks have the same space; pass one clerk for each")
        self._clerks = [Clerk(target, timeout=timeout) for target in targets]
        self._searches = [Search(each) for each in self._clerks]

    def describe(self) -> list[Metric]:
        """Return the metrics without samples, so that registering them sends no request."""
        return _families([])

    def collect(self) -> list[Metric]:
        """Read the current metrics."""
        samples: list[Sample] = []
        for clerk, search in zip(self._clerks, self._searches, strict=True):
            try:
                samples += _samples(read_overview(clerk, self._names or search.step()))
            except KvorumError as error:
                logger.warning("cannot read the metrics of queues and scheduled jobs: %s", error)
                samples.append(Sample("kvorum_jobs_up", {"space": as_text(clerk.target.space)}, 0))
        return _families(samples)


class OverviewCollector(Collector):
    """The metrics of an overview that has already been read."""

    def __init__(self, overview: Overview) -> None:
        self._overview = overview

    def collect(self) -> list[Metric]:
        return _families(_samples(self._overview))


def chosen_names(queues: Iterable[Text], schedulers: Iterable[Text]) -> Names | None:
    """Check the names that a user has given. Return None if there are none."""
    names = Names(_encode(queues, "queues"), _encode(schedulers, "schedulers"))
    return names if names.queues or names.schedulers else None


def _encode(names: Iterable[Text], argument: str) -> list[bytes]:
    if isinstance(names, str | bytes):
        raise TypeError(f"{argument} must be a list of names, such as [{names!r}]")
    encoded: list[bytes] = sorted({to_bytes(name) for name in names})
    for name in encoded:
        key_prefix(name, b"")  # checks the name
    return encoded


def _families(samples: Iterable[Sample]) -> list[Metric]:
    families = {name: Metric(name, description, "gauge") for name, description in GAUGES.items()}
    for sample in samples:
        families[sample.name].add_sample(sample.name, sample.labels, float(sample.value))
    return list(families.values())


def _samples(overview: Overview) -> Iterator[Sample]:
    yield Sample("kvorum_jobs_up", {"space": overview.space}, 1)
    yield Sample("kvorum_jobs_search_complete", {"space": overview.space}, overview.is_complete)
    for queue in overview.queues:
        yield from _queue_samples(overview.space, queue)
    for schedule in overview.schedules:
        yield from _schedule_samples(overview.space, schedule)


def _queue_samples(space: str, queue: QueueStatus) -> Iterator[Sample]:
    labels = {"space": space, "queue": as_text(queue.name)}
    for state, count in queue.counts._asdict().items():
        yield Sample("kvorum_queue_jobs", labels | {"state": state}, count)
    yield Sample("kvorum_queue_oldest_ready_age_seconds", labels, queue.oldest_ready_s)
    yield Sample("kvorum_queue_workers", labels, len(queue.workers))


def _schedule_samples(space: str, status: ScheduleStatus) -> Iterator[Sample]:
    # Prometheus uses the label `job` for the target of the scrape.
    labels = {"space": space, "scheduler": as_text(status.scheduler), "name": status.job.name}
    succeeded_at = status.last_success_at.timestamp() if status.last_success_at else 0
    yield Sample("kvorum_schedule_last_success_timestamp_seconds", labels, succeeded_at)
    last = status.last_finished.outcome if status.last_finished else None
    for outcome in "succeeded", "failed", "lost":
        yield Sample("kvorum_schedule_last_outcome", labels | {"outcome": outcome}, outcome == last)
    yield Sample("kvorum_schedule_failing", labels, status.failure is not None)
    yield Sample("kvorum_schedule_overdue", labels, status.is_overdue)
    yield Sample("kvorum_schedule_running_seconds", labels, status.running_s)
