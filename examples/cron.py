"""Runs a command periodically on one of several hosts, chosen by leader election.

python cron.py 60 ./make-report    # on each host
"""

import subprocess
import sys
import time
from contextlib import suppress
from socket import gethostname

from kvorum import Clerk, Election, KvorumError, op


def lead(db: Clerk, election: Election, seconds: int, command: tuple[str, ...]) -> None:
    """Run the command at most once per period, even if the leader changes during a period."""
    while True:
        period = int(time.time()) // seconds
        if period > int(db.get("cron/period", b"0")):
            claim = db.txn(when=[election.fence], then=[op.put("cron/period", str(period))])
            if not claim.succeeded:
                return  # another host has become the leader
            subprocess.run(command, check=False)
        time.sleep(seconds - time.time() % seconds)


def main(seconds: str, *command: str) -> None:
    with Clerk() as db:
        while True:
            with suppress(KvorumError), db.election("cron", gethostname(), ttl=5) as election:
                lead(db, election, int(seconds), command)


if __name__ == "__main__":
    main(*sys.argv[1:])
