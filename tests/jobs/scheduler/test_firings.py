"""Which firing is due when, without a cluster or a clock."""

from datetime import datetime
from itertools import permutations

import pytest
from msgspec import json

from kvorum.jobs.scheduler.firings import Attempt, Definition, JobState, Options
from kvorum.jobs.scheduler.schedules import NEVER_MS, Cron, Interval, to_datetime

MINUTE_MS = 60_000


class Process:
    """A process that defines a job at `now_ms`."""

    def __init__(self, state, schedule, now_ms, **options: object) -> None:
        defaults = Options(3, overlap=False, coalesce=True, time_limit=None)
        self._job = Definition("job", print, False, schedule, defaults._replace(**options))  # type: ignore[arg-type]
        self.state, self._since_ms = state, now_ms
        self._due_after_ms = now_ms
        state.adopt(schedule, now_ms)

    def run(self, now_ms, *, finish=True) -> list[Attempt]:
        attempts = []
        self.state.adopt_again(self._job.schedule, self._since_ms, now_ms)
        self._due_after_ms = self.state.share_waiting(self._job.schedule, self._due_after_ms)
        while self.state.due_ms(self._job, self._due_after_ms) <= now_ms:
            attempt = self.state.start(self._job, self._due_after_ms, now_ms, str(now_ms), "")
            attempts.append(attempt)
            if finish:
                self.state.finish(str(now_ms), "succeeded", now_ms)
        return attempts


def at(utc: str) -> int:
    return int(datetime.fromisoformat(f"{utc}Z").timestamp()) * 1000


def seconds(attempts):
    return [each.scheduled_at.timestamp() for each in attempts]


@pytest.mark.parametrize(
    ("day", "expression", "expected"),
    [
        ("2027-03-28", "30 2 * * *", "01:00"),
        ("2027-03-28", "15,45 2,3 * * *", "01:00 01:15 01:45"),
        ("2027-03-28", "30 * * * *", "00:30 01:30 02:30"),
        ("2027-10-31", "30 2 * * *", "00:30"),
        ("2027-10-31", "30 * * * *", "00:30 01:30 02:30"),
    ],
)
def test_daylight_saving_transitions(day, expression, expected):
    """Berlin changes its clocks at 01:00 UTC on both days."""
    start, schedule = at(f"{day}T00:00"), Cron(expression, "Europe/Berlin")
    minutes = range(start, start + 180 * MINUTE_MS, MINUTE_MS)
    process = Process(JobState(), schedule, start)
    runs = [run for now_ms in minutes for run in process.run(now_ms)]
    assert [f"{run.scheduled_at:%H:%M}" for run in runs] == expected.split()
    assert all(schedule.after(now_ms) > now_ms for now_ms in minutes)
    (late,) = Process(JobState(), schedule, start).run(minutes[-1])
    assert (late.scheduled_at, late.coalesced) == (runs[-1].scheduled_at, len(runs) - 1)


@pytest.mark.parametrize(("coalesce", "expected"), [(True, [30]), (False, [10, 20, 30])])
def test_missed_firings_survive_a_restart(coalesce, expected):
    state = JobState()
    Process(state, Interval(10), 0)
    assert seconds(Process(state, Interval(10), 35_000, coalesce=coalesce).run(35_000)) == expected


@pytest.mark.parametrize("overlap", [False, True])
def test_a_claim_blocks_the_next_firing_unless_they_may_overlap(overlap):
    process = Process(JobState(), Interval(1), 0, overlap=overlap)
    assert process.run(1_000, finish=False) and bool(process.run(2_000)) == overlap


def test_a_firing_is_given_up_after_its_last_attempt():
    state, runs = JobState(), []
    process = Process(state, Interval(1), 0)
    for now_ms in 1_000, 2_000, 3_000, 4_000:
        runs += process.run(now_ms, finish=False)
        state.expire((), now_ms)
    assert seconds(runs) == [1, 1, 1, 4] and [run.attempt for run in runs] == [1, 2, 3, 1]


def test_two_schedules_both_fire_and_either_can_outlive_the_other():
    state = JobState()
    old, new = Process(state, Interval(2), 0), Process(state, Interval(3), 0)
    runs = [run for now in range(10) for each in (old, new) for run in each.run(now * 1000)]
    assert seconds(runs) == [2, 3, 4, 6, 8, 9]
    assert seconds(old.run(10_000) + old.run(12_000) + old.run(15_000)) == [10, 12, 14]


@pytest.mark.parametrize(("restart_s", "expected"), [(50, []), (61, [60])])
def test_a_firing_of_the_old_version_does_not_affect_a_later_restart(restart_s, expected):
    state = JobState()
    old, new = Process(state, Interval(2), 0), Process(state, Interval(60), 1_000)
    assert seconds(old.run(2_000) + new.run(2_000)) == [2]

    restarted = Process(state, Interval(60), restart_s * 1000)

    assert seconds(restarted.run(restart_s * 1000)) == expected


def test_all_processes_settle_on_the_schedule_of_the_one_that_started_last():
    state = JobState()
    periods = 2, 3, 2, 5
    processes = [Process(state, Interval(each), start) for start, each in enumerate(periods)]
    for now_ms in range(1_000, 11_000, 1_000):
        for process in processes * 2:
            process.run(now_ms)
        settled = json.encode(state)
        for process in processes:
            process.run(now_ms)
            assert json.encode(state) == settled and state.schedule == "every 5 s"


def test_an_old_process_continues_and_stores_its_schedule_after_a_canary_has_stopped():
    state = JobState()
    old = Process(state, Interval(2), 0)
    Process(state, Interval(60), 1_000)

    assert seconds(old.run(2_000) + old.run(4_000)) == [2, 4]
    assert (state.schedule, state.next_ms) == ("every 2 s", 6_000)


@pytest.mark.parametrize("order", list(permutations(range(3))))
@pytest.mark.parametrize("canary_ms", [100, 10_500], ids=["earlier canary", "later canary"])
def test_a_process_that_starts_keeps_the_firings_that_wait_in_an_older_one(order, canary_ms):
    state = JobState()
    processes: list[Process] = []
    runs: list[Attempt] = []

    def visit(now_ms, indexes) -> None:
        for index in indexes:
            runs.extend(processes[index].run(now_ms, finish=False))

    starts = [(0, 3), (canary_ms, 1_000), (3_000, None), (10_000, 3)]
    for now_ms, period in sorted(starts):
        if period:
            processes.append(Process(state, Interval(period), now_ms, coalesce=False))
        visit(now_ms, [*range(len(processes))] * 2)
    while state.claims:  # the first run has outlasted a firing that all processes know of
        (claim,) = state.claims
        state.finish(claim, "succeeded", 13_000)
        visit(13_000, order * 2)

    assert seconds(runs) == [3, 6, 9, 12]


def test_an_overdue_firing_that_a_new_schedule_lacks_does_not_backdate_it():
    state = JobState()
    old = Process(state, Interval(3), 0, coalesce=False)
    assert seconds(old.run(3_000, finish=False)) == [3]
    new = Process(state, Interval(7), 8_000)
    assert not new.run(8_000)
    state.finish("3000", "succeeded", 8_000)

    assert seconds(old.run(8_000) + new.run(8_000)) == [6]


def test_neither_a_new_schedule_nor_a_slow_clock_fires_in_the_past():
    state = JobState()
    assert Process(state, Cron("0 3 * * *", "UTC"), at("2027-01-01T00:00")).run(
        at("2027-01-01T03:00")
    )
    for expression, start in ("0 4 * * *", "12:00"), ("0 3 * * *", "02:00"):
        process = Process(state, Cron(expression, "UTC"), at(f"2027-01-01T{start}"))
        assert not process.run(at("2027-01-01T13:00"))


@pytest.mark.parametrize(
    ("wrong", "expected"), [(900, [2, 3]), (-900, [-899, 2, 3])], ids=["ahead", "behind"]
)
def test_a_job_continues_once_a_wrong_clock_is_corrected(wrong, expected):
    """The times are in hours. A clock that was behind leaves no backlog of old firings."""
    hour_ms, schedule = 60 * MINUTE_MS, Interval(3_600)
    process = Process(JobState(), schedule, 1_000 * hour_ms, coalesce=wrong > 0)

    def fired_at(hour):
        now_ms = (1_000 + hour) * hour_ms
        process.state.follow_clock(schedule, min(1_000 * hour_ms, now_ms), now_ms)
        return [each / 3_600 - 1_000 for each in seconds(process.run(now_ms))]

    assert fired_at(1) == [1]
    fired_at(wrong)
    late = fired_at(wrong + 1) if wrong < 0 else []
    assert late + fired_at(1) + fired_at(2) + fired_at(3) == expected


def test_removing_a_job_does_not_repeat_the_firings_of_another_schedule():
    old = Process(JobState(), Interval(2), 0, coalesce=False)
    assert seconds(old.run(5_000)) == [2, 4]
    old.state = Process(JobState(), Interval(60), 5_000).state
    assert seconds(old.run(6_000)) == [6]


@pytest.mark.parametrize(
    ("zone", "day"),
    [
        ("Pacific/Chatham", "2027-04-03"),
        ("Pacific/Chatham", "2027-09-25"),
        ("Australia/Lord_Howe", "2027-04-03"),
        ("Australia/Lord_Howe", "2027-10-02"),
        ("Antarctica/Troll", "2027-10-30"),
        ("America/Havana", "2027-11-06"),
    ],
)
def test_cron_follows_the_clock_through_unusual_changes(zone, day):
    start_ms = int(datetime.fromisoformat(f"{day}T00:00Z").timestamp()) * 1000
    times = range(start_ms, start_ms + 2 * 86_400_000, 300_000)
    for hour in range(5):
        for fields, minutes in ("*/15", (0, 15, 30, 45)), ("0 50", (50,)):
            cron = Cron(f"{fields} {hour} * * *", zone)
            clocks = {ms: to_datetime(ms, cron.timezone) for ms in times}
            firings = [ms for ms, at in clocks.items() if at.hour == hour and at.minute in minutes]
            assert [cron.after(ms) for ms in firings[:-1]] == firings[1:]
            assert cron.catch_up(start_ms - 1, times[-1]) == (len(firings), firings[-1])


def test_cron_whose_times_are_always_skipped_never_fires():
    assert Cron("*/30 2 * 3 0L", "Europe/Berlin").after(1_800_000_000_000) == NEVER_MS


def test_a_job_that_never_fires_can_be_triggered():
    now_ms = at("2027-01-01T00:00")
    process = Process(JobState(), Cron("*/30 2 * 3 0L", "Europe/Berlin"), now_ms)
    process.state.triggered_ms = now_ms

    assert [run.is_manual for run in process.run(now_ms)] == [True]
