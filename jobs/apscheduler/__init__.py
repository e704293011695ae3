"""A job store that several APScheduler 3 schedulers can share.

See docs/guides/applications/apscheduler.md.

Read `store.py` first.
"""

from ..integration import needs_extra

with needs_extra("apscheduler"):
    from .store import KvorumJobStore

__all__ = ["KvorumJobStore"]
