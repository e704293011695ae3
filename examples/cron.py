"""Runs a command periodically, each time on one of several hosts.

python cron.py '*/5 * * * *' ./make-report    # on each host
"""

import subprocess
import sys

from kvorum import Clerk
from kvorum.jobs import Scheduler


def main(expression: str, *command: str) -> None:
    with Clerk() as db:
        scheduler = Scheduler(db, ttl=5)

        @scheduler.cron(expression, name=command[0], at_most_once=True)
        def run_command() -> None:
            subprocess.run(command, check=True)

        with scheduler:
            scheduler.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
