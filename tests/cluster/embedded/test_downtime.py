"""Leases, TTLs, delays and the history while an embedded node is stopped."""

import os
import signal

import pytest

import kvorum
from kvorum import op
from kvorum.cluster.embedded import startup
from kvorum.cluster.embedded.observer import LINGER_S
from kvorum.cluster.files.data_directory import has_running_node, has_supervisor
from kvorum.cluster.operations.processes import shut_down
from kvorum.config import EMBEDDED_CONFIG
from kvorum.jobs import Queue
from kvorum.kv.state.machine import EXPIRED_KEYS_MAX
from tests.cluster.embedded.processes import run, supervisor_pid
from tests.support.ports import reserve_base_port
from tests.support.waiting import stays, until

pytestmark = pytest.mark.exhaustive

HOUR_S = 3_600

SHIFTED_CLOCK = """
import pathlib, time
real_time = time.time
offset = int(pathlib.Path(__file__).with_name("offset").read_text())
time.time = lambda: real_time() + offset
"""


@pytest.fixture
def data(tmp_path):
    yield tmp_path / "data"
    shut_down(startup.load(tmp_path / "data"))


@pytest.fixture
def set_hour(tmp_path, monkeypatch):
    """Return a function that sets how far the wall clock of new processes is ahead."""

    def set_hour(hour: int) -> None:
        (tmp_path / "offset").write_text(str(hour * HOUR_S))

    set_hour(0)
    (tmp_path / "sitecustomize.py").write_text(SHIFTED_CLOCK)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    return set_hour


def kill(data) -> None:
    with startup.startup_lock(data):
        os.kill(supervisor_pid(data), signal.SIGKILL)
        until(lambda: not has_supervisor(data) and not has_running_node(data, "node1"))


def start_timers(db, hours: int) -> int:
    db.put("token", "x", ttl=hours * HOUR_S)
    lease: int = db.submit(op.grant(hours * HOUR_S)).result()
    db.put("lock", "x", lease=lease)
    return lease


def hours_left(db, lease: int) -> set[int]:
    seconds = db.ttl("token"), db.time_to_live(lease).remaining
    return {round(each / HOUR_S) for each in seconds}


@pytest.mark.parametrize("is_killed", [False, True])
def test_the_history_survives_a_restart_but_ages_while_the_node_is_stopped(
    data, set_hour, is_killed
):
    def stop() -> None:
        kill(data) if is_killed else shut_down(startup.load(data))

    with kvorum.open(data, timeout=60) as db:
        first, *_ = [db.put("key", value) for value in "abc"]
    stop()
    with kvorum.open(data, timeout=60) as db:
        assert db.get("key", revision=first) == b"a"
    stop()

    set_hour(1)

    with kvorum.open(data, timeout=60) as db:
        db.put("other", "")
        with pytest.raises(kvorum.Compacted):
            db.get("key", revision=first)


@pytest.mark.exhaustive
def test_stops_and_kills_add_up_and_open_waits_for_the_expiry(data, set_hour):
    with kvorum.open(data, timeout=60) as db:
        lease = start_timers(db, hours=3)
        with db.pipeline() as pipeline:
            for number in range(30 * EXPIRED_KEYS_MAX):
                pipeline.submit(op.put(f"cache/{number}", "x", ttl=HOUR_S))
    kill(data)

    set_hour(2)
    with kvorum.open(data, timeout=60) as db:
        assert db.delete_prefix("cache/") == 0  # unlike a read, this would not wait
        assert hours_left(db, lease) == {1}
    shut_down(startup.load(data))

    set_hour(3)
    with kvorum.open(data, timeout=60) as db:
        assert not db.exists("token") and not db.exists("lock")


def test_a_process_that_stays_attached_keeps_its_leases(data, set_hour):
    with kvorum.open(data, timeout=60) as db:
        lease = start_timers(db, hours=1)
        set_hour(2)
        kill(data)
        with kvorum.open(data, timeout=60) as newcomer:
            assert hours_left(newcomer, lease) == {1}


def test_a_node_with_an_address_does_not_count_its_downtime(data, set_hour):
    kvorum.open(data).close()
    with kvorum.open(data, address=f"127.0.0.1:{reserve_base_port() + 1}", timeout=60) as db:
        lease = start_timers(db, hours=1)
    kill(data)
    set_hour(2)
    with kvorum.open(data, timeout=60) as db:
        assert hours_left(db, lease) == {1}


def test_up_counts_the_downtime_in_sharded_spaces_and_with_the_shortest_log(data, set_hour):
    kvorum.open(data).close()
    shut_down(startup.load(data))
    with (data / EMBEDDED_CONFIG).open("a") as settings:
        settings.write("replication: {log_trailing_entries: 0}\n")
    with kvorum.open(data, timeout=60) as db:
        db.create_space("sharded", sharded=True)
        start_timers(db.space("sharded"), hours=1)
    shut_down(startup.load(data))

    set_hour(2)
    run(data, "kvorum", "up", "--detach")
    with kvorum.open(data, timeout=60) as db:
        assert not db.space("sharded").exists("token")
        until(lambda: not db.space("sharded").exists("lock"))


def test_delayed_jobs_and_retries_become_due(data, set_hour):
    with kvorum.open(data, timeout=60) as db:
        queue = Queue(db, "mail", backoff=HOUR_S)
        queue.put("retried")
        queue.take().fail("unreachable")
        queue.put("delayed", delay=HOUR_S)
        queue.put("later", delay=3 * HOUR_S)
    kill(data)

    set_hour(2)
    with kvorum.open(data, timeout=60) as db:
        queue = Queue(db, "mail")
        for value in (b"retried", b"delayed"):
            with queue.take(timeout=60) as job:
                assert job.value == value
        assert queue.counts().delayed == 1


def test_the_node_waits_for_a_process_that_is_slow_to_attach(data):
    kvorum.open(data).close()
    with startup.startup_lock(data):
        stays(lambda: has_running_node(data, "node1"), 2 * LINGER_S)
