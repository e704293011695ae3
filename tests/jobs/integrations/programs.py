"""The applications of test_failover.py. Each run of a task or job appends a line to a file."""

import asyncio
import os
import sys
import time
from pathlib import Path

from apscheduler.events import EVENT_JOB_EXECUTED
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.blocking import BlockingScheduler
from celery import Celery
from celery.beat import BeatLazyFunc
from celery.signals import beat_init

from kvorum import Clerk

INTERVAL_S = 0.25


def record(process, firing):
    with Path("runs").open("a") as file:
        file.write(f"{process} {firing}\n")


def on_beat_init(sender, **_: object):
    number = BeatLazyFunc(lambda: sender.scheduler.schedule["record"].total_run_count)
    sender.scheduler.schedule["record"].args = (os.getpid(), number)


app = Celery("shop")
app.task(record, name="record")
app.conf.beat_schedule = {"record": {"task": "record", "schedule": INTERVAL_S}}
app.conf.kvorum_ttl = 2
beat_init.connect(on_beat_init)

if "worker" in sys.argv:  # its beat is forked, and closes the descriptors of this clerk
    app.conf.kvorum_database = Clerk(timeout=30)
    app.conf.kvorum_database.get("connect")


def start(scheduler):
    scheduler.add_jobstore("kvorum")
    scheduler.add_listener(
        lambda event: record(os.getpid(), event.scheduled_run_time.timestamp()), EVENT_JOB_EXECUTED
    )
    options = {"coalesce": False, "misfire_grace_time": None, "max_instances": 100}
    scheduler.scheduled_job("interval", seconds=INTERVAL_S, **options)(now)
    scheduler.start()


def now():
    return time.time()


async def run_async():
    start(AsyncIOScheduler())
    await asyncio.Event().wait()


if __name__ == "__main__":
    if sys.argv[1] == "asyncio":
        asyncio.run(run_async())
    else:
        start(BlockingScheduler())
