"""Passing clerks to other processes."""

import multiprocessing
import pickle
from operator import methodcaller

import pytest

import kvorum
from kvorum import Codec
from kvorum.cluster.files.data_directory import ATTACH_LOCK, is_attached
from kvorum.jobs import Queue, Scheduler
from kvorum.kv.clerk.op.values import BYTES


@pytest.mark.slow
@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_pool_workers_use_the_clerks_node_space_and_codec(tmp_path, clerk, method):
    data, read = tmp_path / "data", methodcaller("get", "key")
    with multiprocessing.get_context(method).Pool(1) as pool:

        def run(function, argument):
            return pool.apply_async(function, (argument,)).get(60)

        with kvorum.open(data, codec="json", timeout=60) as db:
            db.create_space("other")
            other = db.space("other").with_codec(Codec(pickle.dumps, pickle.loads))
            for each, value in (db, ["json"]), (other, {1j}), (clerk, b"cluster"):
                each.put("key", value)
                run(methodcaller("close"), each)
                assert run(read, each) == value
            run(methodcaller("put", {"job": 1}), Queue(db, "jobs"))
            with Queue(db, "jobs").take(timeout=60) as job:
                assert job.value == {"job": 1}
        assert is_attached(data)  # the worker is
    (data / ATTACH_LOCK).unlink()  # its supervisor exits at once


def test_copies_share_one_connection_and_outlive_the_original(cluster):
    with cluster.clerk(30) as db:
        pickled = pickle.dumps(db)
    first, second = pickle.loads(pickled), pickle.loads(pickled)

    first.put("key", "value")
    assert second._transport is first._transport and second.codec is BYTES
    first._link.close()


async def test_async_clerk_can_be_pickled(cluster):
    async with cluster.async_clerk(30) as db:
        await pickle.loads(pickle.dumps(db.with_codec("json"))).put("key", [1])
        assert await db.get("key") == b"[1]"


def test_objects_of_one_process_say_what_to_pass_instead(clerk):
    with clerk.lock("lock") as lock, clerk.watch("key") as watch, clerk.cache() as cache:
        advice = [(lock, "fence"), (lock.lease, "id"), (watch, "cursor"), (cache, "the clerk")]
        advice += [(each, "the clerk") for each in (Scheduler(clerk), clerk.pipeline())]
        for each, instead in advice:
            with pytest.raises(TypeError, match=f"cannot pickle this .*: pass .*{instead}"):
                pickle.dumps(each)
        assert clerk.txn(when=[pickle.loads(pickle.dumps(lock.fence))]).succeeded
