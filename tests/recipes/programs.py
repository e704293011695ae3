"""Programs that use locks and elections, for the tests to pause and kill."""

from contextlib import suppress

from kvorum import Clerk, LeaseExpired, op
from tests.recipes.faulty import TTL_S, run_task


def report(clerk: Clerk, name: str) -> None:
    """Make one fenced and one unfenced write under a lock."""
    with clerk.lock(name, ttl=TTL_S) as lock:
        clerk.get(f"{name}/checked")
        clerk.txn(when=[lock.fence], then=[op.append(f"{name}/checked", f"{lock.token} ")])
        clerk.append(f"{name}/unchecked", f"{lock.token} ")


def count(clerk: Clerk, name: str) -> None:
    """Repeatedly increment a number by reading and writing it under a lock."""
    while True:
        with suppress(LeaseExpired), clerk.lock(name, ttl=TTL_S) as lock:
            number = int(clerk.get(f"{name}/number", b"0"))
            write = op.put(f"{name}/number", str(number + 1))
            token = op.append(f"{name}/tokens", f"{lock.token} ")
            clerk.txn(when=[lock.fence], then=[write, token])


def lead(clerk: Clerk, name: str) -> None:
    """Become the leader and proclaim a second value."""
    with clerk.election(name, "first", ttl=TTL_S) as election:
        election.proclaim("second")


if __name__ == "__main__":
    run_task(globals())
