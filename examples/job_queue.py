"""Background tasks that survive the death of a worker.

python job_queue.py add resize picture=cat.png width=200
python job_queue.py work    # on any number of hosts
"""

import sys
from contextlib import suppress

from kvorum import Clerk, LeaseExpired, op

db = Clerk(codec="json")
queue = db.queue("tasks", ttl=10)


def resize(picture: str, width: str) -> None:
    """An example task. It must be idempotent, because it runs again if its worker dies."""
    print(f"{picture} is {int(width)} pixels wide now", flush=True)


TASKS = {"resize": resize}


def add(task: str, *arguments: str) -> None:
    queue.put([task, dict(argument.split("=", 1) for argument in arguments)])


def work() -> None:
    """Run jobs one at a time, and store each task's latest failure under `failed/<task>`."""
    for job in queue:
        with suppress(LeaseExpired), job:  # the lease expires if this worker pauses for too long
            task, kwargs = job.value
            try:
                TASKS[task](**kwargs)
            except Exception as error:  # noqa: BLE001 - one task must not stop the worker
                job.done(op.put(f"failed/{task}", {"arguments": kwargs, "error": repr(error)}))


if __name__ == "__main__":
    with db:
        if sys.argv[1] == "add":
            add(*sys.argv[2:])
        else:
            work()
