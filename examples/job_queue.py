"""Tasks that any of several workers does later, also if some of them die.

python job_queue.py 127.0.0.1:7101 add resize picture=cat.png width=200
python job_queue.py 127.0.0.1:7101 work    # on as many hosts as you like
"""

import json
import sys
from contextlib import suppress

from kvorum import Clerk, LeaseExpired, Queue, op


def resize(picture: str, width: str) -> None:
    """One of the tasks; it may be done twice, if its worker dies at the end of it."""
    print(f"{picture} is {int(width)} pixels wide now", flush=True)


TASKS = {"resize": resize}


def add(clerk: Clerk, task: str, *arguments: str) -> None:
    """Leave a task for the workers."""
    named = dict(argument.split("=", 1) for argument in arguments)
    Queue(clerk, "tasks").put(json.dumps([task, named]))


def work(clerk: Clerk) -> None:
    """Do one task after the other, and keep those that fail for somebody to look at."""
    for job in Queue(clerk, "tasks", ttl=10):
        with suppress(LeaseExpired), job:  # if this process was paused, another one has the job
            task, named = json.loads(job.value)
            try:
                TASKS[task](**named)
            except Exception as error:  # noqa: BLE001 - whatever it is, the next task can be done
                job.done(op.append("failed-tasks", f"{job.value.decode()} {error!r}\n"))


def main(servers: str, verb: str, *words: str) -> None:
    """Add one task, or do all until Ctrl-C."""
    with Clerk(servers) as clerk:
        if verb == "add":
            add(clerk, *words)
        else:
            work(clerk)


if __name__ == "__main__":
    main(*sys.argv[1:])
