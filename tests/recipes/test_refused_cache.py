"""A cache raises the cluster's refusal while that lasts, and then recovers."""

import asyncio
import os
import signal
import threading
from contextlib import closing

import pytest

from kvorum import (
    AsyncClerk,
    Clerk,
    ClerkClosed,
    KvorumError,
    NoSuchSpace,
    PermissionDenied,
    QuotaExceeded,
    Unavailable,
)
from kvorum.client.recipes._sync import cache as cache_module
from kvorum.client.recipes.cache_contents import Contents
from tests.client.conftest import run_in_fork
from tests.support.secured import LOGIN, ROLE, USER, secured_cluster
from tests.support.waiting import DEADLINE_S, async_until, stays, until

pytestmark = pytest.mark.slow


@pytest.fixture
def secured(tmp_path):
    config = tmp_path / "config.yaml"
    config.write_text("quotas: {watches_per_user: 2}")
    with secured_cluster(config) as (cluster, operator):
        operator.put("colour", "red")
        yield cluster, operator


@pytest.fixture
def operator(secured):
    return secured[1]


@pytest.fixture
def db(secured):
    with Clerk(secured[0].endpoints, login=LOGIN, timeout=DEADLINE_S) as clerk:
        yield clerk


def read(cache, key: str = "colour") -> object:
    """Return a cached value, or the type of the error."""
    try:
        return cache.get(key)
    except KvorumError as error:
        return type(error)


def cache_thread(others: set[threading.Thread]) -> threading.Thread:
    """Return the thread of the one cache that has been opened since `others` were listed."""
    (thread,) = (each for each in set(threading.enumerate()) - others if "cache" in each.name)
    return thread


def warnings_in(caplog) -> list[str]:
    return [each.message for each in caplog.records if each.levelname in ("WARNING", "ERROR")]


def test_a_cache_outlives_a_revoked_role(db, operator, caplog):
    with db.cache() as cache:
        operator.admin.revoke_role(USER, ROLE)
        operator.put("colour", "blue")
        until(lambda: read(cache) is PermissionDenied)
        stays(lambda: read(cache) is PermissionDenied, 2.5)
        errors = []
        for _ in range(2):
            with pytest.raises(PermissionDenied) as raised:
                len(cache)
            errors.append(raised.value)

        operator.admin.grant_role(USER, ROLE)
        until(lambda: read(cache) is not PermissionDenied)
        assert read(cache) == b"blue"
        operator.put("colour", "green")
        until(lambda: read(cache) == b"green")

    (warning,) = warnings_in(caplog)
    assert errors[0].message in warning and errors[0].code is not None
    assert errors[0] is not errors[1], "the traceback of a reused error would grow"


async def test_an_async_cache_outlives_a_changed_password(secured, operator):
    cluster, _ = secured
    async with AsyncClerk(cluster.endpoints, login=LOGIN) as db, db.cache() as cache:
        await asyncio.to_thread(operator.admin.set_password, USER, "a mistake")
        await asyncio.to_thread(operator.put, "colour", "blue")
        await async_until(lambda: read(cache) is PermissionDenied)

        await asyncio.to_thread(operator.admin.set_password, *LOGIN)
        await async_until(lambda: read(cache) is not PermissionDenied)
        assert read(cache) == b"blue"


@pytest.mark.parametrize("is_sharded", [False, True])
def test_a_cache_outlives_its_space_and_forgets_the_old_keys(db, operator, is_sharded):
    operator.create_space("flags", sharded=is_sharded)
    for number in range(20):
        operator.space("flags").put("old", str(number))
    with db.space("flags").cache() as cache:
        operator.drop_space("flags")
        until(lambda: read(cache) is NoSuchSpace)

        until(lambda: "flags" not in [space.name for space in operator.spaces()])
        operator.create_space("flags", sharded=is_sharded)
        until(lambda: read(cache, "old") is not NoSuchSpace)
        operator.space("flags").put("new", "")
        until(lambda: dict(cache) == {b"new": b""})


def test_at_the_quota_of_watches_a_cache_does_not_reload_its_keys(db, monkeypatch, caplog):
    monkeypatch.setattr(cache_module, "TRIAL_S", 3)  # the machine may be busy
    loads: list[Contents] = []
    load = Contents.load

    def count_load(contents):
        loads.append(contents)
        return load(contents)

    monkeypatch.setattr(Contents, "load", count_load)
    with db.watch("other") as first, db.watch("other") as second:
        db.put("other", "")
        assert first.poll() and second.poll()
        with db.cache() as cache:
            until(lambda: read(cache) is QuotaExceeded)
            stays(lambda: read(cache) is QuotaExceeded, 2.5)
            assert len(loads) == 1

            first.close()
            until(lambda: read(cache) == b"red")
    assert len(warnings_in(caplog)) == 1


@pytest.mark.parametrize("closed", ["cache", "clerk"])
def test_closing_a_refused_cache_or_its_clerk_ends_it(db, operator, closed):
    others = set(threading.enumerate())
    with closing(db.cache().open()) as cache:
        thread = cache_thread(others)
        operator.admin.revoke_role(USER, ROLE)
        until(lambda: read(cache) is PermissionDenied)

        (cache if closed == "cache" else db).close()

        thread.join(DEADLINE_S)
        assert not thread.is_alive() and read(cache) is ClerkClosed


def test_a_cache_that_a_test_leaves_refused_does_not_turn_to_the_real_cluster(db, private_clerk):
    private_clerk.create_space("dropped")
    others = set(threading.enumerate())
    with closing(db.space("dropped").cache()) as cache:
        with db._link.redirect(private_clerk.target):  # as the pytest fixtures do
            assert not cache
            thread = cache_thread(others)
            private_clerk.drop_space("dropped")
            until(lambda: read(cache) is NoSuchSpace)

        thread.join(DEADLINE_S)
        assert not thread.is_alive()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("refused", ["parent", "child"])
def test_a_forked_child_does_not_serve_refused_keys_during_an_outage(secured, operator, refused):
    cluster, _ = secured
    pid = cluster._node("node1").pid

    def revoke() -> None:
        operator.admin.revoke_role(USER, ROLE)
        until(lambda: read(cache) is PermissionDenied)

    def child() -> None:
        if refused == "child":
            revoke()
        os.kill(pid, signal.SIGSTOP)
        try:
            assert read(cache) is Unavailable
        finally:
            os.kill(pid, signal.SIGCONT)
        operator.admin.grant_role(USER, ROLE)
        until(lambda: read(cache) == b"red")

    with Clerk(cluster.endpoints, login=LOGIN, timeout=3) as db, db.cache() as cache:
        if refused == "parent":
            revoke()
        assert run_in_fork(child) == 0
