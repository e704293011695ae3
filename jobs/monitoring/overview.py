"""The state of all queues and scheduled jobs of a space."""

from typing import NamedTuple

from ...client._sync.clerk import Clerk
from .discovery import Names, as_text
from .queues import QueueReader, QueueStatus
from .schedules import ScheduleStatus, read_schedules


class Overview(NamedTuple):
    """The queues and the scheduled jobs of one space."""

    space: str
    queues: list[QueueStatus]
    schedules: list[ScheduleStatus]
    is_complete: bool  # False if the search may still find more


def read_overview(clerk: Clerk, names: Names) -> Overview:
    """Read the named queues and schedulers in a clerk's space."""
    return Overview(
        space=as_text(clerk.target.space),
        queues=[QueueReader(clerk, name).status() for name in names.queues],
        schedules=[each for name in names.schedulers for each in read_schedules(clerk, name)],
        is_complete=names.is_complete,
    )
