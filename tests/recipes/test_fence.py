"""Fences that guard writes in another space."""

import pytest

from kvorum import op
from kvorum.jobs import Queue

SPACES = ["", "first", "second"]


@pytest.fixture(scope="module", autouse=True)
def _spaces(cluster):
    with cluster.clerk(30) as clerk:
        clerk.create_space("first")
        clerk.create_space("second")
        clerk.create_space("sharded", sharded=True, splittable=False)


@pytest.mark.parametrize("home", ["", "first"])
@pytest.mark.parametrize("recipe", ["lock", "election", "queue"])
def test_fence_guards_every_unsharded_space(clerk, home, recipe):
    if recipe == "queue":
        queue = Queue(clerk.space(home), "name")
        queue.put("job")
        holder = queue.take()
    else:
        holder = getattr(clerk.space(home), recipe)("name")

    def outcomes() -> set[bool]:
        fenced = op.txn(when=[holder.fence], then=[op.put("key", "")])
        results = [clerk.space(name).call(fenced) for name in SPACES]
        results += [clerk.space(name).txn(then=[fenced]).results[0] for name in SPACES]
        results += [clerk.call(op.in_space(name, fenced)) for name in SPACES]
        return {result.succeeded for result in results}

    with holder:
        assert outcomes() == {True}
    assert outcomes() == {False}


@pytest.mark.parametrize("home", ["", "first"])
def test_fence_guards_a_write_to_a_sharded_space(clerk, home):
    sharded = clerk.space("sharded")
    with clerk.space(home).lock("name") as lock:
        fence = lock.fence
        assert sharded.txn(when=[fence], then=[op.put("key", "held")]).succeeded
    assert not sharded.txn(when=[fence], then=[op.put("key", "lost")]).succeeded
    assert sharded.get("key") == b"held"
