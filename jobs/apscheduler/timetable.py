"""A local copy of the scheduled jobs, so that looking for due ones needs no request."""

import math
import threading
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime

from ...client import Clerk, ClerkClosed, Compacted
from ...concurrency.threads import check_uwsgi_allows_threads
from ..integration import SKEW_MAX
from .record import Record, logger

RETRY_S = 1.0


@dataclass
class Entry:
    """One version of a scheduled job, and the Unix time at which this process tries to claim it."""

    key: bytes
    revision: int
    record: Record
    claim_at: float

    def postpone(self, until: float = math.inf) -> None:
        """Skip this version for now. Any change to the job replaces the entry."""
        self.claim_at = until


class Timetable:
    """Follows the jobs in a thread. It may lag, because a claim compares the entry's revision."""

    def __init__(
        self, connect: Callable[[], Clerk[bytes]], prefix: bytes, on_change: Callable[[], None]
    ) -> None:
        check_uwsgi_allows_threads()
        self._connect = connect
        self._prefix = prefix
        self._on_change = on_change
        self._entries: dict[bytes, Entry] = {}
        self._stopped = threading.Event()
        threading.Thread(target=self._run, name="kvorum-apscheduler", daemon=True).start()

    def entries(self) -> list[Entry]:
        return list(self._entries.copy().values())

    def stop(self) -> None:
        self._stopped.set()

    def _run(self) -> None:
        while not self._stopped.is_set():
            try:
                self._follow()
            except Compacted:
                continue
            except ClerkClosed:
                return
            except Exception as error:  # noqa: BLE001 - the application's factory may raise anything
                logger.warning("cannot read the jobs, trying again: %s", error)
                self._stopped.wait(RETRY_S)

    def _follow(self) -> None:
        db = self._connect()
        with db.watch(self._prefix) as watch:
            self._entries.clear()
            for item in db.scan(self._prefix):
                self._update(item.key, item.value, item.mod_revision)
            self._on_change()
            while not self._stopped.is_set():
                events = watch.poll_batch(RETRY_S)
                for event in events:
                    self._update(event.key, event.value, event.revision)
                if events or self._is_ahead():  # a sleeping scheduler misses a corrected clock
                    self._on_change()

    def _is_ahead(self) -> bool:
        limit = datetime.now(UTC) + SKEW_MAX
        return any((entry.record.last_run or limit) > limit for entry in self.entries())

    def _update(self, key: bytes, value: bytes | None, revision: int) -> None:
        record = Record.decode(key, value)
        if record.next_run:
            self._entries[key] = Entry(key, revision, record, record.next_run.timestamp())
        else:
            self._entries.pop(key, None)
