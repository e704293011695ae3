"""Background tasks that survive the death of a worker.

python job_queue.py add resize picture=cat.png width=200
python job_queue.py work    # on any number of hosts, until Ctrl-C
clerk queue dead tasks      # the tasks that have failed three times
"""

import sys
from typing import Any

from kvorum import Clerk
from kvorum.jobs import Job, Queue

db = Clerk(codec="json")
queue = Queue(db, "tasks", ttl=10, max_attempts=3)


def resize(picture: str, width: str) -> None:
    """An example task. It must be idempotent, because it runs again if its worker dies."""
    print(f"{picture} is {int(width)} pixels wide now", flush=True)


TASKS = {"resize": resize}


def add(task: str, *arguments: str) -> None:
    queue.put([task, dict(argument.split("=", 1) for argument in arguments)])


def run_task(job: Job[Any]) -> None:
    task, kwargs = job.value
    TASKS[task](**kwargs)


if __name__ == "__main__":
    with db:
        if sys.argv[1] == "add":
            add(*sys.argv[2:])
        else:
            queue.work(run_task, concurrency=4)
