"""Services register their addresses, and clients keep a live list of them.

python service_discovery.py register web 10.0.0.7:80
python service_discovery.py find web
"""

import random
import sys
import time

from kvorum import Clerk, KvorumError

TTL_S = 5
"""A dead service disappears after this long."""


def register(db: Clerk, service: str, address: str) -> None:
    """Keep an address registered for as long as this process lives."""
    while True:  # register again if the lease was lost to a pause or a partition
        try:
            with db.lease(TTL_S) as lease:
                db.put(f"services/{service}/{address}", "", lease=lease)
                while not lease.is_lost:
                    time.sleep(1)
        except KvorumError as error:
            print(f"cannot register: {error}", file=sys.stderr)
            time.sleep(1)  # a refusal, such as PermissionDenied, is immediate


def find(db: Clerk, service: str) -> None:
    """Print a random live address every second."""
    prefix = f"services/{service}/"
    with db.cache(prefix) as instances:
        while True:
            try:
                addresses = [key.decode().removeprefix(prefix) for key in instances]
                print(random.choice(addresses or ["none"]), flush=True)
            except KvorumError as error:  # the cache recovers by itself
                print(f"cannot find {service}: {error}", file=sys.stderr)
            time.sleep(1)


if __name__ == "__main__":
    with Clerk() as clerk:
        if sys.argv[1] == "register":
            register(clerk, *sys.argv[2:])
        else:
            find(clerk, *sys.argv[2:])
