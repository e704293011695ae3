"""`clerk schedule`."""

import json
import os
from datetime import datetime

from kvorum.cli.output import ExitCode
from kvorum.jobs import Scheduler
from tests.support.waiting import until


def test_a_job_is_listed_triggered_and_removed(cluster, run):
    with cluster.clerk(30) as db:
        scheduler = Scheduler(db)
        scheduler.cron("0 0 29 2 *", name="report")(lambda: 1 / 0)
        with scheduler:
            assert b"never" in run("schedule", "list")[1]
            assert run("schedule", "run", "report")[0] == ExitCode.OK
            until(lambda: b"failed" in run("schedule", "list")[1])
    job = json.loads(run("schedule", "list", "--json")[1])
    assert job["last"]["holder"].endswith(f":{os.getpid()}") and "-02-29T" in job["next_at"]
    assert (job["failing"], job["overdue"], job["last_success_at"]) == (True, False, None)
    zone = datetime.fromisoformat(job["next_at"]).astimezone().tzname()
    assert run("schedule", "list")[1].decode().endswith(f":00 {zone}\n")
    _, row = run("schedule", "history", "report")[1].splitlines()
    assert b"(manual)" in row and b"ZeroDivisionError" in row

    assert run("schedule", "remove", "report")[0] == ExitCode.OK
    for command in "run", "history", "remove":
        assert run("schedule", command, "report")[0] == ExitCode.NOT_FOUND
