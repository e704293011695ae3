"""Clients that keep running while their cluster goes back in time never share ownership."""

import shutil
import threading
from contextlib import ExitStack, suppress

import pytest

from kvorum import Clerk, LeaseExpired, OutcomeUnknown, op
from kvorum.cluster.recovery.rebuild import recover_cluster
from kvorum.jobs import Queue, Scheduler
from kvorum.kv.clerk.op.requests import renew_leases
from kvorum.kv.commands.two_phase import GetEpoch
from tests.cluster.backup.command import interrupt_restore, run
from tests.support.waiting import DEADLINE_S, until

TTL_S, DAY_S = 3, 86_400
SPACES = "", "sharded"

pytestmark = pytest.mark.exhaustive


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(1)


@pytest.fixture
def clerk(cluster):
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.create_space("sharded", sharded=True)
        yield clerk


def start_empty(cluster):
    cluster.stop()
    shutil.rmtree(cluster.data(1))
    cluster.start()
    cluster.leader()


def replace_sessions(clerk, names=("",)):
    """A write that is resent after its session has gone has an unknown outcome."""
    for name in names:
        with suppress(OutcomeUnknown):
            clerk.space(name).delete("nothing")


def recover_from(cluster, old_data):
    """Replace the cluster with one that is recovered from a copy of its node's directory."""
    cluster.stop()
    shutil.rmtree(cluster.data(1))
    shutil.copytree(old_data, cluster.data(1))
    recover_cluster(cluster.directory, "node1", 1, into := old_data.with_name("recovered"))
    take_over(cluster, into)


def take_over(cluster, data):
    """Serve another data directory at the cluster's address."""
    cluster.stop()
    shutil.rmtree(cluster.data(1))
    for name in ("node1", "cluster.key"):
        (data / name).replace(cluster.directory / name)
    cluster.start()


def hold_everything(space):
    """Return one holder of each kind."""
    holders = [
        space.lock("lock", ttl=TTL_S),
        space.semaphore("permits", 1, ttl=TTL_S),
        space.election("leader", "old", ttl=TTL_S),
    ]
    for holder in holders:
        holder.acquire()
    Queue(space, "jobs").put("job")
    return [*holders, Queue(space, "jobs", ttl=TTL_S).take()]


@pytest.mark.parametrize("way", ["restore", "force", "recover"])
def test_old_holders_lose_what_they_held_and_leased_keys_survive(cluster, clerk, tmp_path, way):
    spaces, lease = [clerk.space(name) for name in SPACES], clerk.grant(DAY_S)
    for space in spaces:
        space.put("service", "up", lease=lease)
    holders = [holder for space in spaces for holder in hold_everything(space)]
    if way == "recover":
        cluster.stop()
        shutil.copytree(cluster.data(1), tmp_path / "old")
        cluster.start()
    else:
        assert run("create", cluster, tmp_path) == 0
    lost, cache = clerk.grant(DAY_S), clerk.cache("service").open()
    epoch = clerk.call(op.Request(GetEpoch(), consistency=0))

    if way == "recover":
        recover_from(cluster, tmp_path / "old")
    elif way == "restore":
        start_empty(cluster)
        replace_sessions(clerk)
        assert clerk.grant(DAY_S) > lost, "even the empty cluster must not repeat an ID"
        assert run("restore", cluster, tmp_path) == 0
    else:
        assert run("restore", cluster, tmp_path, "--force") == 0

    replace_sessions(clerk, SPACES)
    until(lambda: spaces[1].lookup("service").lease != lease, what="the region to follow")
    (successor,) = {space.lookup("service").lease for space in spaces}
    assert clerk.keep_alive(lease, successor) == [False, True]
    assert clerk.time_to_live(successor).ttl == DAY_S
    assert [clerk.txn(when=[each.fence]).succeeded for each in holders] == [False] * len(holders)
    if way != "force":
        assert {clerk.grant(DAY_S) for _ in range(20)}.isdisjoint(range(lost + 1 - 20, lost + 1))
        assert clerk.call(op.Request(GetEpoch(), consistency=0)) != epoch
    until(lambda: all(each.is_lost for each in holders), what="the holders to notice")
    for space, old in zip(spaces, (holders[:4], holders[4:]), strict=True):
        assert space.lock("lock").acquire(timeout=DEADLINE_S) > old[0].token
        assert space.semaphore("permits", 1).acquire(timeout=DEADLINE_S) > old[1].token
        assert space.election("leader").acquire(timeout=DEADLINE_S) > old[2].token
        assert Queue(space, "jobs").take(timeout=DEADLINE_S).attempt == 1  # a first loss is free
        with pytest.raises(LeaseExpired):
            old[3].done()
    assert cache["service"] == b"up"
    clerk.revoke(successor)
    until(lambda: not cache, what="the cache to follow the new cluster")
    until(lambda: not any(space.exists("service") for space in spaces), what="the keys to go")


def test_a_resumed_restore_keeps_leases_whole_and_a_second_one_differs(cluster, clerk, tmp_path):
    lease, seen = clerk.grant(DAY_S), set()
    for name in SPACES:
        clerk.space(name).put("key", "", lease=lease)
    assert run("create", cluster, tmp_path) == 0

    for _ in range(2):
        start_empty(cluster)
        interrupt_restore(cluster, tmp_path, when=lambda _: True)
        assert run("restore", cluster, tmp_path) == 0
        assert run("restore", cluster, tmp_path) == 0

        (restored,) = clerk.leases()
        assert clerk.time_to_live(restored).keys == [b"key", b"sharded/key"]
        seen.add(restored)
    assert len(seen - {lease}) == 2


def test_a_scheduled_run_ends_and_its_successor_has_a_higher_token(cluster, clerk, tmp_path):
    runs, may_finish = [], threading.Event()

    def job(run):
        runs.append(run)
        may_finish.wait(DEADLINE_S)

    scheduler = Scheduler(clerk, ttl=TTL_S)
    scheduler.every(DAY_S, name="job")(job)
    with ExitStack() as stack:
        stack.enter_context(scheduler).trigger("job")
        stack.callback(may_finish.set)
        until(lambda: runs, what="the first attempt")
        assert run("create", cluster, tmp_path) == 0
        assert run("restore", cluster, tmp_path, "--force") == 0

        assert not clerk.txn(when=[runs[0].fence]).succeeded
        may_finish.set()
        until(lambda: runs[1:], what="the second attempt")
    assert runs[1].token > runs[0].token


def test_a_clerk_reads_from_a_region_whose_id_had_a_higher_revision(
    make_cluster, cluster, clerk, tmp_path
):
    clerk.space("sharded").put("key", "saved")
    assert run("create", cluster, tmp_path) == 0
    start_empty(cluster)
    replace_sessions(clerk)
    command = op.create_space("sharded", sharded=True).command
    clerk.call(op.Request(command._replace(revision=2**55)))  # type: ignore[attr-defined]
    replace_sessions(clerk, ["sharded"])  # the new region has the ID of the old one
    clerk.space("sharded").put("key", "lost")
    (restored := make_cluster(1)).leader()
    assert run("restore", restored, tmp_path) == 0
    restored.stop()
    with clerk.space("sharded").cache() as cache:
        take_over(cluster, restored.directory)

        assert clerk.space("sharded").get("key") == b"saved"
        until(lambda: cache.get("key") == b"saved", what="the cache to reload")


def test_a_region_recovery_ends_only_the_leases_with_keys_there(make_cluster, tmp_path):
    cluster = make_cluster(3, balance=False)
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.create_space("sharded", sharded=True, replicas=1)
        space, unrelated = clerk.space("sharded"), clerk.grant(DAY_S)
        lock = space.lock("lock", ttl=TTL_S * 3)
        lock.acquire()
        clerk.put("attached", "", lease=lock.lease)
        space.put("service", "up", lease=(lease := clerk.grant(DAY_S)))
        assert run("create", cluster, tmp_path) == 0
        (region,) = until(lambda: [each for each in clerk.admin.regions() if each.leader])
        cluster.kill(region.leader)
        clerk.admin.remove_member(region.leader)

        new = clerk.admin.recover_region(region.id, region.leader % 3 + 1, empty=True)

        assert clerk.keep_alive(lock.lease, lease, unrelated) == [False, False, True]
        assert clerk.exists("attached")
        assert run("restore", cluster, tmp_path, "--region", str(new)) == 0
        (restored,) = space.scan("service")
        assert clerk.call(renew_leases(restored.lease)) == [DAY_S]
        assert not clerk.txn(when=[lock.fence]).succeeded
