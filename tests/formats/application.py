"""The sample of an application's data directory and its backup, with every recipe's keys."""

import socket
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

import kvorum
from kvorum import Clerk, op
from kvorum.backup.create import Backup
from kvorum.cluster.handle import ClusterHandle, Selector
from kvorum.cluster.operations.processes import shut_down
from kvorum.config import NodeAddress
from kvorum.host.members_file import read_members_file, write_members_file
from kvorum.jobs import Queue, Scheduler
from tests.support.waiting import until

SPACES = "", "sharded"
DAY_S, CENTURY_S = 86_400, 36_500 * 86_400
REMOVED = NodeAddress("node9", 9, "host9", 1, 2)
FILES = "*.key", "embedded.yaml", "members.json", "member", "data.mdb"


def make(archive: Path, backup: Path) -> None:
    socket.gethostname = lambda: "host"  # the scheduler records it
    with TemporaryDirectory() as name, kvorum.open(data := Path(name), timeout=30) as db:
        db.create_space("sharded", sharded=True, shard_separator="/")
        db.admin.split_region("sharded", "m/")
        db.admin.grant_permission("reader", "read", prefix="a/")
        db.admin.add_user("ann", "secret", roles=["reader"])
        _held = [write(db.space(space)) for space in SPACES]
        with backup.open("wb") as file:
            Backup(db, fast=True).write(file, lambda _: None)
        shut_down(ClusterHandle.select(Selector(data=data)))
        write_members_file(data, read_members_file(data)._replace(removed=(REMOVED,)))
        with tarfile.open(archive, "w:xz") as tar:
            for path in sorted(path for pattern in FILES for path in data.rglob(pattern)):
                tar.add(path, path.relative_to(data), filter=_anonymous)


def write(db: Clerk[bytes]) -> object:
    """Use everything once, and return what must stay held."""
    db.txn(then=[op.put("a/key", "first"), op.put("z/key", "second")])
    db.put("a/expiring", "", ttl=DAY_S)
    holders = db.lock("lock", ttl=DAY_S), db.semaphore("permits", 1, ttl=DAY_S)
    election = db.election("leader", "ann", ttl=DAY_S)
    for holder in *holders, election:
        holder.acquire()

    queue = Queue(db, "jobs", ttl=DAY_S, max_attempts=2, backoff=0)
    queue.put_many(["dead", "running", "retried", "ready"])
    queue.put("delayed", delay=CENTURY_S, id="own")
    for _ in range(2):
        queue.take().fail("broken")
    running = queue.take()
    queue.take().fail("once")

    scheduler = Scheduler(db)
    scheduler.cron("0 3 * * *", name="nightly")(lambda: 1 / 0)
    with scheduler:
        scheduler.trigger("nightly")
        until(lambda: [each.outcome for each in scheduler.history("nightly")] == ["failed"])
    return holders, election, running


def check(db: Clerk[bytes]) -> None:
    """Check that today's client finds all that `make` has written, and can continue with it."""
    (user,) = [each for each in db.admin.users() if each.name == "ann"]
    assert list(user.roles) == ["reader"]
    assert [region.start for region in db.admin.regions()] == [b"", b"m/"]
    for space in map(db.space, SPACES):
        assert (space.get("a/key"), space.get("z/key")) == (b"first", b"second")
        assert DAY_S / 2 < (space.ttl("a/expiring") or 0) <= DAY_S
        assert space.lock("lock").locked() and space.semaphore("permits", 1).locked()
        assert space.election("leader").leader() == b"ann"

        queue = Queue(space, "jobs")
        assert queue.counts() == (2, 1, 1, 1)
        assert [letter[1:] for letter in queue.dead_letters()] == [(b"dead", 2, "broken")]
        assert queue.put("again", id="own") == "own" and queue.cancel("own")
        queue.put("new")
        for lease in {item.lease for item in space.scan("jobs//")} - {0}:
            space.revoke(lease)
        until(lambda: not queue.counts().running)  # noqa: B023 - a region deletes leased keys later
        taken = [queue.take(timeout=30) for _ in range(4)]
        assert {job.value: job.attempt for job in taken} == {
            b"running": 1,  # its first loss is free
            b"retried": 2,
            b"ready": 1,
            b"new": 1,
        }
        assert [job.value for job in taken if job.attempt == 1] == [b"running", b"ready", b"new"]
        for job in taken:
            job.done()

        (scheduled,) = Scheduler(space).jobs()
        (attempt,) = Scheduler(space).history("nightly")
        assert scheduled.name == "nightly" and "ZeroDivisionError" in attempt.error


def _anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return member
