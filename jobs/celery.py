"""Celery beat with failover: `celery beat -S kvorum`. See docs/guides/applications/celery.md.

Beat's own loop renews the lease. An `Election` would renew it in the background, and so keep a
process active while it hangs on the broker.
"""

import logging
import math
import os
import signal
import socket
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

from ..client import Clerk, Compacted, KvorumError, LeaseExpired, op
from ..client.tracebacks import log_error
from ..platforms.signals import StopRequests
from .integration import connector, is_impossible, needs_extra

with needs_extra("celery"):
    from celery import Celery
    from celery.beat import ScheduleEntry, Scheduler
    from celery.exceptions import ImproperlyConfigured, OperationalError
    from celery.utils.time import maybe_make_aware

__all__ = ["KvorumScheduler"]

logger = logging.getLogger("kvorum.celery")

TTL_S = 5.0
RETRY_S = 1.0

UNKNOWN_ENTRY_TTL = timedelta(days=1)
"""How long the state of a removed entry is kept, because another version may still define it."""


class _EntryState(msgspec.Struct):
    last_run_at: datetime
    total_run_count: int


class _Leadership:
    """The right to send tasks.

    Unlike an `Election`, it is renewed by beat's own loop, so a process that is stuck on its
    broker connection loses it.
    """

    def __init__(self, connect: Callable[[], Clerk[bytes]], key: str, ttl: float) -> None:
        self.renew_at = 0.0
        self._connect = connect
        self._key = key
        self._ttl = ttl
        self._lease = 0

    @property
    def is_held(self) -> bool:
        return self._lease != 0

    def campaign(self) -> bool:
        """Take the leadership if it is vacant. Otherwise wait briefly for that to change."""
        db = self._connect()
        revision, is_taken = db.call(op.with_revision(op.contains(self._key)))
        if is_taken:
            with suppress(Compacted), db.watch(key=self._key, after=revision) as watch:
                watch.poll(RETRY_S)
            return False
        lease = db.grant(self._ttl)
        if db.create(self._key, f"{socket.gethostname()}:{os.getpid()}", lease=lease):
            self._lease = lease
        return self.is_held

    def renew_if_due(self) -> None:
        now = time.monotonic()
        if now >= self.renew_at:
            if not all(self._connect().keep_alive(self._lease)):
                raise LeaseExpired("the lease has expired")
            self.renew_at = now + self._ttl / 3

    def write(self, request: op.Request[Any]) -> None:
        """Apply a fenced write, or raise `LeaseExpired`."""
        self.renew_if_due()
        fence = op.lease(self._key) == self._lease
        if not self._connect().txn(when=[fence], then=[request]).succeeded:
            raise LeaseExpired("this process is no longer the active one")

    def resign(self) -> None:
        lease, self._lease = self._lease, 0
        if lease:
            with suppress(KvorumError):  # the lease then expires
                self._connect().revoke(lease)


class KvorumScheduler(Scheduler):
    """A beat scheduler that any number of processes can run. One of them sends the tasks.

    The entries come from `beat_schedule`, and Kvorum stores when each was last sent. The settings
    are `kvorum_database`, `kvorum_prefix` and `kvorum_ttl`.
    """

    def __init__(self, app: Celery, *args: object, **kwargs: object) -> None:
        # Nothing connects before the first tick: Celery also makes an instance for its banner.
        # Celery hides settings named "database" in its reports, which protects a URL's password.
        self._connect = connector(app.conf.get("kvorum_database"))
        self._prefix = app.conf.get("kvorum_prefix", f"celery/{app.main or '__main__'}/")
        if not isinstance(self._prefix, str):
            raise ImproperlyConfigured(f"kvorum_prefix must be a string, not {self._prefix!r}")
        ttl = app.conf.get("kvorum_ttl", TTL_S)
        if isinstance(ttl, timedelta):
            ttl = ttl.total_seconds()
        if not (isinstance(ttl, int | float) and 1 <= ttl < math.inf):
            raise ImproperlyConfigured(f"kvorum_ttl must be a number, at least 1, not {ttl!r}")
        self._leadership = _Leadership(self._connect, f"{self._prefix}active", ttl)
        self._check_at: dict[str, float] = {}  # for the entries restored since the takeover
        super().__init__(app, *args, **kwargs)

    @property
    def info(self) -> str:
        return f"    . kvorum prefix -> {self._prefix}"

    def setup_schedule(self) -> None:
        self.merge_inplace(self.app.conf.beat_schedule)
        self.install_default_entries(self.schedule)

    def tick(self) -> float:
        """Send the due tasks if this process is active, and return how long to sleep."""
        with _deferred_shutdown():
            try:
                return self._send_due() if self._leadership.is_held or self._take_over() else 0
            except LeaseExpired as error:
                logger.warning("beat: Standing by: %s", error)
                self._leadership.resign()
            except KvorumError as error:
                logger.warning("beat: Cannot use Kvorum, trying again: %s", error)
            except OperationalError as error:
                logger.warning("beat: Standing by: cannot reach the broker: %s", error)
                self._leadership.resign()
            except Exception as error:  # noqa: BLE001 - logged
                log_error(logger, error, "beat: Standing by after an error")
                self._leadership.resign()
            return RETRY_S

    def close(self) -> None:
        """Hand over to a standby."""
        with _deferred_shutdown():
            self._leadership.resign()
        super().close()

    def _take_over(self) -> bool:
        if not self._leadership.campaign():
            return False
        logger.info("beat: This process is now active")
        self._check_at.clear()
        known = {self._key(name) for name in self.schedule}
        for item in self._connect().scan(self._key("")):
            if item.key not in known and not item.deadline_ms:
                self._leadership.write(op.expire(item.key, UNKNOWN_ENTRY_TTL))
        return True

    def _send_due(self) -> float:
        self._leadership.renew_if_due()
        wake_at: float = time.time() + self.max_interval
        for name, entry in list(self.schedule.items()):
            if name not in self._check_at:
                self._restore(entry)
                self._check_at[name] = 0
            now = time.time()
            if not now < self._check_at[name] <= now + self.max_interval:  # or the clock went back
                self._follow_clock(entry)
                is_due, delay_s = self._evaluate(entry)
                if is_due:
                    self._send(entry)
                self._check_at[name] = now + delay_s
            wake_at = min(wake_at, self._check_at[name])
        return max(0.0, min(wake_at - time.time(), self._leadership.renew_at - time.monotonic()))

    def _follow_clock(self, entry: ScheduleEntry) -> None:
        now = maybe_make_aware(entry.default_now())
        if is_impossible(self._connect(), maybe_make_aware(entry.last_run_at), now):
            logger.warning("beat: The last run of %s is in the future; restarting it", entry.name)
            entry.last_run_at = now
            self._save(entry)

    def _evaluate(self, entry: ScheduleEntry) -> tuple[bool, float]:
        try:
            is_due, delay_s = self.is_due(entry)
            return is_due, min(math.inf if delay_s is None else delay_s, self.max_interval)
        except Exception as error:  # noqa: BLE001 - logged
            log_error(logger, error, "beat: Cannot calculate the next run of %s", entry.name)
            return False, self.max_interval

    def _send(self, entry: ScheduleEntry) -> None:
        # A new connection proves that the broker is up, before the firing is used up.
        with self.app.connection_for_write() as connection:
            connection.ensure_connection(max_retries=len(connection.alt), interval_start=0)
            following = next(entry)
            # If the outcome of this claim is unknown, the entry stays due and is claimed again.
            self._save(following)
            self.schedule[entry.name] = following
            self.apply_entry(entry, producer=self.Producer(connection, auto_declare=False))

    def _restore(self, entry: ScheduleEntry) -> None:
        if stored := self._connect().get(self._key(entry.name)):
            try:
                state = msgspec.json.decode(stored, type=_EntryState)
            except msgspec.DecodeError as error:
                logger.warning("beat: Replacing the invalid state of %s: %s", entry.name, error)
            else:
                # Calendar arithmetic needs the time zone itself, and JSON has only its offset.
                entry.last_run_at = state.last_run_at.astimezone(entry.default_now().tzinfo or UTC)
                entry.total_run_count = state.total_run_count
        self._save(entry)  # records the phase of a new entry, and clears UNKNOWN_ENTRY_TTL

    def _save(self, entry: ScheduleEntry) -> None:
        state = _EntryState(maybe_make_aware(entry.last_run_at), entry.total_run_count)
        self._leadership.write(op.put(self._key(entry.name), msgspec.json.encode(state)))

    def _key(self, name: str) -> bytes:
        return f"{self._prefix}entries/{name}".encode()


@contextmanager
def _deferred_shutdown() -> Iterator[None]:
    """Delay SIGTERM and SIGINT until the block ends, or one is repeated after a second or more.

    Celery exits from inside its signal handler, which would lose a claimed but unsent firing.

    Each kind of signal is counted separately. Ctrl-C does not end the beat process that is embedded
    in `celery worker -B`. The worker then sends it SIGTERM, which must not be ignored as a repeat.
    """
    requests_by_signal: dict[int, StopRequests] = defaultdict(StopRequests)
    deferred = []

    def defer(number: int, _frame: object) -> None:
        requests = requests_by_signal[number]
        if not requests.accept_signal():
            return
        if requests.count == 1:
            deferred.append(number)
        else:
            signal.signal(number, handlers[number])
            signal.raise_signal(number)

    handlers: dict[int, Any] = {}
    if threading.current_thread() is threading.main_thread():
        handlers = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    for number in handlers:
        signal.signal(number, defer)
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
        for number in deferred:
            signal.raise_signal(number)
