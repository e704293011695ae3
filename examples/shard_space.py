"""Copies an unsharded space into a new sharded one, while the application keeps writing.

python shard_space.py orders orders2 /
python shard_space.py orders orders2 / --config config.yaml --login admin.key
"""

import sys
import time
from argparse import ArgumentParser
from collections.abc import Iterator
from heapq import merge
from itertools import groupby
from pathlib import Path
from select import select

from kvorum import BatchFailed, Clerk, ConfigError, Event, Item, LeaseExpired, NotApplied, Watch, op

PAGE_KEYS = 1_000

EXPIRY_S = 3
"""A key expires in both spaces within this time, but not at the same moment."""


def write(old: Clerk, new: Clerk, items: dict[bytes, Item | None]) -> None:
    """Store items with their leases or remaining TTLs. None stands for a deleted key."""
    now_ms = old.call(op.clock())
    requests: list[op.Request[int] | op.Request[bool]] = []
    for key, item in items.items():
        if item is None:
            requests.append(op.delete(key))
        elif item.deadline_ms:
            requests.append(op.put(key, item.value, ttl=max(1, item.deadline_ms - now_ms) / 1000))
        else:
            requests.append(op.put(key, item.value, lease=item.lease))
    try:
        new.batch(requests)
    except BatchFailed as failure:
        # If a lease has just ended, the watch is about to report the deletion of its keys.
        errors = [each for each in failure.results if isinstance(each, Exception)]
        if not all(isinstance(each, LeaseExpired) for each in errors):
            raise


def catch_up(old: Clerk, new: Clerk, changes: Watch) -> int:
    """Copy all changes that have been made so far. Return how many were not expirations."""
    changes.request_progress()
    writes = 0
    while True:
        batch = changes.poll_batch()
        events = [event for event in batch if not event.is_progress]
        write(old, new, {event.key: event.item for event in events})
        writes += sum(not may_be_expiration(event) for event in events)
        if any(event.is_progress for event in batch):
            return writes


def may_be_expiration(event: Event) -> bool:
    """Return whether an event deletes a key that had a TTL or a lease."""
    before = event.previous
    return event.is_delete and before is not None and bool(before.deadline_ms or before.lease)


def copy(old: Clerk, new: Clerk, changes: Watch) -> None:
    """Copy every key. Each page is read at the latest revision, so little history is needed."""
    start = b""
    while page := list(old.scan(start=start, limit=PAGE_KEYS)):
        write(old, new, {item.key: item for item in page})
        catch_up(old, new, changes)
        start = page[-1].key + b"\0"


def content(item: Item | None) -> tuple[bytes, int, bool] | None:
    """Return what a copy preserves exactly: the value, the lease, and whether there is a TTL."""
    return (item.value, item.lease, item.deadline_ms > 0) if item else None


def differences(old: Clerk, new: Clerk) -> Iterator[bytes]:
    """Yield the keys that differ, or that only one of the spaces has."""
    both = merge(old.scan(), new.scan(), key=lambda item: item.key)
    for key, items in groupby(both, key=lambda item: item.key):
        first, *others = map(content, items)
        if others != [first]:
            yield key


def verify(old: Clerk, new: Clerk, changes: Watch) -> None:
    """Exit with an error unless the spaces are equal, and the writers have stopped."""
    catch_up(old, new, changes)
    suspects = list(differences(old, new))
    time.sleep(EXPIRY_S)
    if catch_up(old, new, changes):
        sys.exit("The old space is still being written to. Drop the new one, and start again.")
    for key in suspects:
        if content(old.lookup(key)) != content(new.lookup(key)):
            sys.exit(f"The spaces differ at {key!r}. Drop the new one, and start again.")


def main(db: Clerk, old_name: str, new_name: str, separator: str | None = None) -> None:
    """Copy a space, follow its changes until the user presses Enter, and verify the copy."""
    old = db.space(old_name)
    new = db.space(new_name)
    with old.watch(previous=True) as changes:  # before the copy, so that no change is missed
        if not db.create_space(new_name, sharded=True, shard_separator=separator):
            sys.exit(f"The space {new_name} exists already. Drop it, or choose another name.")
        copy(old, new, changes)
        print("Copied, and following changes. Stop the writers, then press Enter.", flush=True)
        while not select([sys.stdin], [], [], 0.1)[0]:
            catch_up(old, new, changes)
        verify(old, new, changes)
    print(f"Verified. Start the application on {new_name}.")


def connect(config: Path | None, login: Path | None) -> Clerk:
    """Return a clerk with a long timeout, or exit within seconds if it cannot connect."""
    try:
        db = Clerk(config, login=login, timeout=120)
        db.spaces(timeout=5)
    except (ConfigError, NotApplied) as error:
        sys.exit(f"Cannot connect: {error}\nCheck the cluster, --config and --login.")
    return db


if __name__ == "__main__":
    parser = ArgumentParser(description="Copy an unsharded space into a new sharded one.")
    parser.add_argument("old", help='the old space, or "" for the default one')
    parser.add_argument("new", help="the new space")
    parser.add_argument("separator", nargs="?", help="its shard separator")
    parser.add_argument("--config", type=Path, help="the cluster's config file")
    parser.add_argument("--login", type=Path, help="an administrator's key file")
    arguments = parser.parse_args()
    with connect(arguments.config, arguments.login) as clerk:
        main(clerk, arguments.old, arguments.new, arguments.separator)
