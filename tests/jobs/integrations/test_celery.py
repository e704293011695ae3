"""Ticks beat schedulers by hand, on a simulated calendar."""

import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import datetime, timedelta
from unittest.mock import Mock

import pytest
from celery import Celery
from celery.exceptions import ImproperlyConfigured
from celery.schedules import crontab, schedule, solar

from kvorum import AsyncClerk, Clerk, OutcomeUnknown, Unavailable
from kvorum.jobs.celery import KvorumScheduler

pytestmark = pytest.mark.slow

START = "2030-03-30T12:00+01:00"  # the day before daylight saving time
HOUR_LATER = "2030-03-30T13:00+01:00"
ACTIVE = "celery/shop/active"


class Beat(KvorumScheduler):
    def __init__(self, database, entries=None, now=START, **settings: object) -> None:
        self.now = now
        app = Celery("shop", broker="memory://", set_as_current=False)
        app.now = lambda: datetime.fromisoformat(self.now).astimezone(app.timezone)
        app.conf.update(kvorum_database=database, kvorum_ttl=600, timezone="Europe/Berlin")
        app.conf.update({"result_expires": None} | settings)
        for name, when in (entries or {"report": 3600}).items():
            app.conf.beat_schedule = app.conf.beat_schedule | {
                name: {"task": name, "schedule": when}
            }
        super().__init__(app, max_interval=1e-9)
        self.send_task = Mock()

    def sent_at(self, now):
        self.now = now
        self.send_task.reset_mock()
        self.tick()
        return [call.args[0] for call in self.send_task.call_args_list]


@pytest.mark.parametrize(
    ("when", "before", "after"),
    [
        (timedelta(days=1), "2030-03-31T12:59+02:00", "2030-03-31T13:00+02:00"),
        (schedule(2 * 86400, relative=True), "2030-03-31T23:59+02:00", "2030-04-01T00:00+02:00"),
        (crontab(0, 9), "2030-03-31T08:59+02:00", "2030-03-31T09:00+02:00"),
    ],
)
def test_an_entry_keeps_its_phase_when_each_tick_is_in_a_new_process(db, when, before, after):
    check_fires_once_between(db, when, before, after)


@pytest.mark.slow
def test_a_solar_entry_keeps_its_phase(db):
    pytest.importorskip("ephem")
    sunrise = solar("sunrise", 52.5, 13.4)
    check_fires_once_between(db, sunrise, "2030-03-31T06:30+02:00", "2030-03-31T07:00+02:00")


def check_fires_once_between(db, when, before, after):
    for now, expected in [(START, []), (before, []), (after, ["report"]), (after, [])]:
        beat = Beat(db, {"report": when}, now)
        assert beat.sent_at(now) == expected
        beat.close()


def test_a_superseded_process_sends_nothing_and_can_return(db):
    first, second = Beat(db), Beat(db)
    first.tick()
    db.revoke(db.lookup(ACTIVE).lease)

    assert second.sent_at(HOUR_LATER) == ["report"]
    assert first.sent_at(HOUR_LATER) == []
    second.close()
    assert first.sent_at(HOUR_LATER) == []
    assert first.sent_at("2030-03-30T20:00+01:00") == ["report"]


def test_an_entry_resumes_after_the_clock_was_ahead(db, monkeypatch):
    beat = Beat(db)
    beat.tick()
    with monkeypatch.context() as patch:
        patch.setattr("kvorum.jobs.celery.time", Mock(wraps=time, time=lambda: 2e10))
        assert beat.sent_at("2099-01-01T00:00Z") == ["report"]
    assert beat.sent_at(START) == []
    assert beat.sent_at(HOUR_LATER) == ["report"]


def test_a_rollback_finds_the_state_of_a_removed_entry(db):
    for beat in (Beat(db), Beat(db, {"other": 60})):
        beat.tick()
        beat.close()
    assert db.ttl("celery/shop/entries/report")

    assert Beat(db, {"report": 1800}, HOUR_LATER).sent_at(HOUR_LATER) == ["report"]
    assert db.ttl("celery/shop/entries/report") is None


def test_a_claim_with_an_unknown_outcome_is_sent_once(db, monkeypatch):
    def lose_response(*args: object, **kwargs: object):
        monkeypatch.undo()
        Mock(wraps=Clerk.txn)(*args, **kwargs)
        raise OutcomeUnknown("timed out")

    beat = Beat(db)
    beat.tick()
    monkeypatch.setattr(Clerk, "txn", lose_response)
    assert [beat.sent_at(HOUR_LATER) for _ in range(3)] == [[], ["report"], []]


def test_a_process_without_a_broker_leaves_the_firing_to_another(db):
    assert Beat(db, broker_write_url="redis://127.0.0.1:1").sent_at(HOUR_LATER) == []
    with_failover = Beat(db, now=HOUR_LATER, broker_write_url="redis://127.0.0.1:1;memory://")
    assert with_failover.sent_at(HOUR_LATER) == ["report"]


def test_firings_missed_while_connecting_to_the_broker_are_coalesced(db):
    beat, evening = Beat(db), "2030-03-30T20:00+01:00"
    connect = beat.app.connection_for_write

    def connect_slowly():
        beat.now = evening
        return connect()

    beat.app.connection_for_write = connect_slowly
    assert beat.sent_at(HOUR_LATER) + beat.sent_at(evening) == ["report"]


def test_a_factory_is_called_from_the_first_tick_until_it_succeeds(db):
    factory = Mock(side_effect=[Unavailable("down"), OSError("locked"), db])
    Beat(factory).close()
    factory.assert_not_called()

    beat = Beat(factory)
    assert [beat.sent_at(HOUR_LATER) for _ in range(4)] == [[], [], ["report"], []]


def test_a_broken_schedule_or_state_does_not_stop_other_entries(db):
    db.put("celery/shop/entries/report", "not JSON")
    entries = {"broken": schedule(None), "report": 60}
    beat = Beat(db, entries, result_expires=60)
    assert beat.sent_at("2030-04-01T00:00Z") == ["report"]
    assert beat.schedule["celery.backend_cleanup"].total_run_count == 1


@pytest.mark.parametrize(
    ("signal_times", "expected"),
    [
        pytest.param([0], ["report"], id="one signal"),
        pytest.param([0, 0.2], ["report"], id="forwarded by uv"),
        pytest.param([0, 1], [], id="a second request"),
    ],
)
def test_an_interrupt_waits_until_a_claimed_firing_is_sent(db, monkeypatch, signal_times, expected):
    sent = []
    monkeypatch.setattr("kvorum.platforms.signals.monotonic", Mock(side_effect=signal_times))

    def send(name, *_args: object, **_options: object):
        for _ in signal_times:
            signal.raise_signal(signal.SIGTERM)
        sent.append(name)

    beat = Beat(db)
    beat.send_task.side_effect = send
    previous = signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        with pytest.raises(SystemExit):
            beat.sent_at(HOUR_LATER)
    finally:
        signal.signal(signal.SIGTERM, previous)
    assert sent == expected


@pytest.mark.parametrize("sigterm_at", [0.2, 2])
def test_the_sigterm_that_a_worker_sends_after_ctrl_c_is_delivered_too(db, monkeypatch, sigterm_at):
    """Celery's handler for SIGINT does not end a beat that is embedded in a worker."""
    events = []
    monkeypatch.setattr("kvorum.platforms.signals.monotonic", Mock(side_effect=[0, sigterm_at]))
    numbers = signal.SIGINT, signal.SIGTERM

    def send(name, *_args: object, **_options: object):
        for number in numbers:
            signal.raise_signal(number)
        events.append(name)

    beat = Beat(db)
    beat.send_task.side_effect = send
    with ExitStack() as stack:
        for number in numbers:
            previous = signal.signal(number, lambda received, _: events.append(received))
            stack.callback(signal.signal, number, previous)
        beat.sent_at(HOUR_LATER)
    assert events == ["report", signal.SIGINT, signal.SIGTERM]


def test_invalid_settings_fail_at_once():
    with pytest.raises(TypeError, match="not AsyncClerk"):
        Beat(AsyncClerk("h1"))
    with pytest.raises(ImproperlyConfigured, match="kvorum_ttl"):
        Beat("h1", kvorum_ttl=0)


def test_celery_does_not_reveal_the_password():
    assert "hunter2" not in Beat("kvorum://app:hunter2@h1").app.conf.humanize()


@pytest.mark.parametrize("extra", ["celery", "apscheduler"])
@pytest.mark.parametrize("imports", ["normal", "all"])
def test_a_missing_extra_is_named(extra, imports):
    program = f"import sys; sys.modules['{extra}'] = None; __import__('kvorum.jobs.{extra}')"
    command = [sys.executable, f"-Xlazy_imports={imports}", "-c", program]
    result = subprocess.run(command, capture_output=True, check=False)
    assert f"pip install 'kvorum[{extra}]'".encode() in result.stderr
