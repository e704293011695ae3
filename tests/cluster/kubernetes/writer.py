"""Runs in a pod, and increments a counter. It prints its longest pause about once a second.

It exits if a request fails, or if a write is lost or repeated.
"""

import time

from kvorum import Clerk

INTERVAL_S = 0.02


def main() -> None:
    with Clerk(login="/etc/shop/shop.key") as clerk:
        count = clerk.increment("shop/count")
        written_at = time.monotonic()
        while True:
            pauses: list[float] = []
            while sum(pauses) < 1:
                time.sleep(INTERVAL_S)
                count += 1
                assert clerk.increment("shop/count") == count
                pauses.append(time.monotonic() - written_at)
                written_at += pauses[-1]
            print(max(pauses), flush=True)


if __name__ == "__main__":
    main()
