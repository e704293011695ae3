"""The blocking Clerk against a real node."""

import gc
import logging
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from datetime import timedelta
from queue import SimpleQueue
from typing import assert_type

import pytest

from kvorum import (
    BatchFailed,
    Clerk,
    ClerkClosed,
    Cluster,
    Codec,
    Conflict,
    InternalError,
    InvalidRequest,
    KvorumError,
    LeaseExpired,
    NotANumber,
    NotApplied,
    OutcomeUnknown,
    TooLarge,
    TransactionClosed,
    Unavailable,
    op,
)
from kvorum.kv.clerk.op import Item
from kvorum.kv.commands.noop import Noop
from tests.client.conftest import actor_of, results_kept, run_in_fork
from tests.support.waiting import DEADLINE_S, until

NO_SERVER = ["127.0.0.1:1"]


def test_text_is_stored_as_utf8_and_bytes_unchanged(clerk):
    clerk.put("colour", "grün")
    clerk.append(b"colour", b"\x00\xff")

    assert clerk.get("colour") == "grün".encode() + b"\x00\xff"
    assert clerk.get(bytearray(b"colour")) == clerk.get("colour", consistency="lease")


def test_a_default_distinguishes_a_missing_key_from_an_empty_one(clerk):
    clerk.put("empty", b"")

    assert clerk.get("empty") == clerk.get("missing") == b""
    assert clerk.get("empty", None) == b""
    assert clerk.get("missing", None) is None


def test_lookup_returns_the_revisions_of_a_key(clerk):
    create_revision = clerk.put("looked-up", "a")
    mod_revision = clerk.put("looked-up", "b")

    assert clerk.lookup("looked-up") == Item(b"looked-up", b"b", 2, create_revision, mod_revision)
    assert clerk.lookup("never-there") is None


def test_a_write_can_return_the_previous_item(private_clerk: Clerk):
    create_revision = assert_type(private_clerk.put("replaced", "1"), int)
    before = assert_type(private_clerk.increment("replaced", 2, previous=True), Item | None)
    after = private_clerk.submit(op.previous(op.delete("replaced")))

    assert before == Item(b"replaced", b"1", 1, create_revision, create_revision)
    assert after.result() == Item(b"replaced", b"3", 2, create_revision, create_revision + 1)
    assert private_clerk.put("replaced", "4", previous=True) is None


def test_a_batch_larger_than_the_window_returns_all_results_in_order(clerk, monkeypatch):
    monkeypatch.setattr("kvorum.client._sync.clerk.IN_FLIGHT_MAX", 3)
    clerk.put("read", "by a batch")
    additions = [op.increment("batched") for _ in range(7)]

    assert clerk.batch([*additions, op.get("read")]) == [1, 2, 3, 4, 5, 6, 7, b"by a batch"]
    assert clerk.batch([]) == []


def test_a_failed_request_does_not_stop_the_rest_of_a_batch(clerk):
    clerk.put("text", "x")
    with pytest.raises(
        BatchFailed, match="2 of 4 requests failed; the first: the value is not"
    ) as failed:
        clerk.batch(
            [
                op.put("b1", "1"),
                op.increment("text"),
                op.put("b2", bytes(2**21)),
                op.increment("b3"),
            ]
        )
    with pytest.raises(ValueError, match="'linearizable', 'lease' or 'stale'"):
        clerk.batch([op.increment("b3"), op.get("b1", consistency="quick")])  # type: ignore[arg-type]

    revision, not_a_number, too_large, total = failed.value.results
    assert (type(not_a_number), type(too_large)) == (NotANumber, TooLarge)
    assert (revision, total) == (clerk.lookup("b1").create_revision, 1)
    assert clerk.get("b3") == b"1"


def test_every_request_of_a_batch_fails_on_a_closed_clerk(cluster):
    clerk = Clerk(cluster.endpoints)
    clerk.close()
    with pytest.raises(BatchFailed) as failed:
        clerk.batch([op.get("a"), op.put("a", "1")])

    assert [type(error) for error in failed.value.results] == [ClerkClosed, ClerkClosed]


def test_an_invalid_argument_fails_only_its_own_call(clerk):
    for call in (
        lambda: clerk.get("k", revision=-1),
        lambda: clerk.increment("k", -(2**64)),
        lambda: clerk.call(op.page(limit=-1)),
    ):
        with pytest.raises(NotApplied, match="invalid argument"):
            call()

    clerk.put("after all", "v")


def test_submitted_writes_are_applied_in_order(private_clerk):
    writes = [private_clerk.submit(op.append("futures", f"{number},")) for number in range(200)]
    revisions = [write.result() for write in writes]
    assert revisions == list(range(revisions[0], revisions[0] + 200))

    assert private_clerk.submit(op.get("futures")).result() == b"".join(
        b"%d," % n for n in range(200)
    )
    assert private_clerk.submit(op.lookup("futures-missing")).result() is None
    assert not writes[0].cancel()


def test_leaving_a_pipeline_waits_for_all_requests(clerk):
    with clerk.pipeline() as pipeline:
        for number in range(100):
            pipeline.submit(op.append("pipeline", f"{number},"))
        result = pipeline.submit(op.get("empty-in-pipeline"))
        missing = pipeline.submit(op.lookup("missing-in-pipeline"))

    assert clerk.get("pipeline") == b"".join(b"%d," % n for n in range(100))
    assert (result.result(), missing.result()) == (b"", None)


def test_several_threads_may_wait_for_one_call(clerk):
    result = []
    with clerk.pipeline() as pipeline:
        calls = [pipeline.submit(op.put(f"waited/{number}", "v")) for number in range(200)]
        waiting = [
            threading.Thread(target=lambda: result.append(calls[-1].result()), daemon=True)
            for _ in range(3)
        ]
        for thread in waiting:
            thread.start()
    for thread in waiting:
        thread.join(30)

    assert result == [calls[-1].result()] * 3


def test_a_pipeline_limits_its_unfinished_requests(clerk, monkeypatch):
    monkeypatch.setattr("kvorum.client._sync.clerk.IN_FLIGHT_MAX", 3)
    with clerk.pipeline() as pipeline:
        for number in range(20):
            pipeline.submit(op.append("bounded", f"{number},"))
            assert len(pipeline._calls) <= 3

    assert clerk.get("bounded") == b"".join(b"%d," % n for n in range(20))


def test_a_pipeline_raises_the_first_error_after_executing_the_rest(clerk):
    pipeline = clerk.pipeline()
    pipeline.submit(op.put("fits", "1"))
    pipeline.submit(op.put("too long", bytes(1_572_865)))
    pipeline.submit(op.put("fits too", "2"))
    with pytest.raises(TooLarge):
        pipeline.wait()

    assert (clerk.get("fits"), clerk.get("fits too")) == (b"1", b"2")
    pipeline.wait()  # the error was raised already


def test_an_exception_in_a_pipeline_block_propagates_at_once(clerk):

    def body() -> None:
        with clerk.pipeline() as pipeline:
            pipeline.submit(op.put("", "v"))

    with pytest.raises(ValueError, match="must not be empty"):
        body()


def test_many_threads_share_a_clerk(clerk):

    def work(name: int) -> None:
        for number in range(20):
            clerk.append("shared", f"<{name}.{number}>")

    threads = [threading.Thread(target=work, args=(name,)) for name in range(16)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    result = clerk.get("shared")
    for name in range(16):
        positions = [result.index(b"<%d.%d>" % (name, number)) for number in range(20)]
        assert positions == sorted(positions)
    assert result.count(b"<") == 320


def test_threads_may_mix_futures_pipelines_and_blocking_calls(clerk):

    def work(name: int) -> None:
        for number in range(30):
            future = clerk.submit(op.append("mixed", f"<{name}.{number}>"))
            if number % 3 == 0:
                clerk.put(f"mixed{name}", f"{number}")
            elif number % 3 == 1:
                future.result(30)
            else:
                with clerk.pipeline() as pipeline:
                    pipeline.submit(op.put(f"piped{name}", f"{number}"))
            futures.append(future)

    futures: list[Future[int]] = []
    threads = [threading.Thread(target=work, args=(name,)) for name in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    wait(futures, timeout=30)

    assert [future.exception(0) for future in futures] == [None] * 240
    assert clerk.get("mixed").count(b"<") == 240
    assert [clerk.get(f"mixed{name}") + clerk.get(f"piped{name}") for name in range(8)] == [
        b"2729"
    ] * 8


def test_after_a_bug_in_its_thread_the_next_call_starts_a_new_one(clerk, monkeypatch, caplog):
    clerk.get("bug")
    for call, error in (clerk.increment, OutcomeUnknown), (clerk.get, InternalError):
        connections = actor_of(clerk)._connections
        for method in "read", "write":
            monkeypatch.setattr(connections.core, method, lambda *_: 1 / 0)
        with pytest.raises(error, match="the clerk's thread hit a bug"):
            call("bug")
        assert clerk.put("bug", "1") and not connections.descriptors

    until(lambda: "ZeroDivisionError" in caplog.text)


def test_errors_name_the_limit_that_was_exceeded(clerk):
    """This holds both before and after the clerk has learned the cluster's limits."""
    for _ in range(2):
        with pytest.raises(TooLarge, match=r"value is too large; the limit is 1572864 bytes"):
            clerk.put("k", bytes(1_700_000))
        with pytest.raises(TooLarge, match=r"key is too large; the limit is 16384 bytes"):
            clerk.get(bytes(16_385))
        clerk.get("k")
    with pytest.raises(
        TooLarge, match=r"transaction is too large; the limit is \d+ bytes and 1024 operations"
    ):
        clerk.txn(then=[op.put("k", bytes(1_000_000))] * 3)
    with pytest.raises(TooLarge, match=r"value is too large; the limit is 1572864 bytes"):
        clerk.txn(then=[op.txn(then=[op.put("k", bytes(1_572_865))])])
    clerk.create_space("no-history", history=0)
    clerk.space("no-history").put("long", bytes(524_289))
    with pytest.raises(TooLarge, match=r"result is too large; the limit is 524288 bytes"):
        clerk.space("no-history").delete("long", previous=True)
    clerk.drop_space("no-history")
    with pytest.raises(ValueError, match="must not be empty"):
        clerk.put("", "v")
    with pytest.raises(TypeError, match="bytes or str, not int"):
        clerk.put("k", 1)
    with pytest.raises(ValueError, match="'linearizable', 'lease' or 'stale'"):
        clerk.get("k", consistency="quick")


def test_an_append_past_the_limit_changes_nothing(clerk):
    part = bytes(1_000_000)
    clerk.put("long", part)
    with pytest.raises(TooLarge):
        clerk.append("long", part)

    clerk.append("long", "end")
    assert clerk.get("long") == part + b"end"


def test_without_a_server_a_call_is_not_applied():
    with Clerk(NO_SERVER, timeout=0.2) as clerk:
        with pytest.raises(Unavailable, match=r"tried 127.0.0.1:1 .* \(key b'k'\)") as caught:
            clerk.put("k", "v")
        assert caught.value.key == b"k"
        with pytest.raises(Unavailable):
            clerk.get("k")
        assert clerk.admin.statuses(timeout=0.1) == {NO_SERVER[0]: None}


def test_one_working_endpoint_is_enough(cluster):
    endpoints = [*NO_SERVER, "no.such.host.invalid:7101", *cluster.endpoints]
    with Clerk(endpoints, timeout=30, public_key="none") as clerk:
        clerk.put("found", "yes")
        assert clerk.get("found") == b"yes"


def test_a_closed_clerk_refuses_calls(cluster):
    clerk = Clerk(NO_SERVER)
    waiting: list[Future[int]] = [clerk.submit(op.put("k", "v")) for _ in range(3)]
    clerk.close()
    clerk.close()

    assert all(isinstance(future.exception(1), ClerkClosed) for future in waiting)
    with pytest.raises(ClerkClosed):
        clerk.put("k", "v")
    assert cluster.endpoints


def test_a_blocked_codec_or_callback_of_a_future_delays_no_call_and_no_renewal(clerk):
    may_decode = threading.Event()
    seen = SimpleQueue[bytes]()
    clerk.put("k", "v")
    slow = clerk.with_codec(Codec(clerk.codec.encode, lambda _: may_decode.wait(DEADLINE_S)))
    future = slow.submit(op.get("k"))
    future.add_done_callback(lambda _: seen.put(clerk.get("k")))

    with clerk.lease(2) as lease:
        granted_until = lease._state.valid_until
        until(lambda: lease._state.valid_until > granted_until)
    assert not future.done()
    may_decode.set()

    assert seen.get(timeout=DEADLINE_S) == b"v"


def test_closing_a_clerk_waits_for_the_callbacks_of_its_futures():
    order = list[Future[int]]()
    with Clerk(NO_SERVER, timeout=None) as clerk:
        futures = [clerk.submit(op.put("k", "v")) for _ in range(1_000)]
        for future in futures:
            future.add_done_callback(order.append)

    assert order == futures


def test_a_log_handler_may_use_the_clerk_that_logs(caplog, monkeypatch):
    class StoringHandler(logging.Handler):
        def emit(self, record):
            try:
                clerk.put("logged", record.getMessage())
            except KvorumError as error:
                errors.put(error)

    errors = SimpleQueue[KvorumError]()
    caplog.set_level(logging.DEBUG, "kvorum")
    with Clerk(NO_SERVER, timeout=0.3) as clerk:
        monkeypatch.setattr(logging.getLogger("kvorum"), "handlers", [StoringHandler()])
        clerk.submit(op.get("k", timeout=DEADLINE_S))  # its thread logs each retry

        assert isinstance(errors.get(timeout=DEADLINE_S), Unavailable)


@pytest.mark.slow
def test_reads_that_name_no_revision_work_beside_a_writer_without_history(clerk):
    def write():
        while not has_finished.is_set():
            space.put_many(dict.fromkeys([keys[0], keys[-1]], str(space.revision)))

    clerk.create_space("forgetful", history=0)
    space = clerk.space("forgetful")
    keys = [f"{number:04}" for number in range(1_000)]
    space.put_many(dict.fromkeys(keys, ""))
    has_finished = threading.Event()
    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            for _ in range(10):
                first, *_, last = space.get_many(keys)
                assert first == last
                assert len(space.sort(by="value")) == len(keys)
        finally:
            has_finished.set()
        writer.result()
    clerk.drop_space("forgetful")


def test_a_forked_child_gets_its_own_session_and_leaves_the_parents_leases_alone(clerk):
    lease, watch = clerk.lease(30), clerk.watch("forked/")
    clerk.put("forked/parent", "alive", lease=lease)
    next(watch)
    assert watch.poll(0) is None  # its waiting read is in flight during the fork
    session = actor_of(clerk)._connections.core.session().id

    def child() -> None:
        with clerk, lease, clerk.lease(30) as own:
            clerk.put("forked/child", "1", lease=own)
            assert next(watch).key == b"forked/child"
            assert actor_of(clerk)._connections.core.session().id not in (0, session)
            assert lease.is_lost and not own.is_lost

    assert run_in_fork(child) == 0
    assert clerk.get("forked/parent") == b"alive" and not lease.is_lost
    assert lease.revoke() and actor_of(clerk)._connections.core.session().id == session
    watch.close()


def test_the_thread_stops_when_an_unclosed_clerk_is_garbage_collected(cluster):
    clerk = Clerk(cluster.endpoints)
    clerk.get("k")
    (thread,) = [each for each in threading.enumerate() if each.ident == actor_of(clerk)._thread_id]
    del clerk
    gc.collect()

    thread.join(10)
    assert not thread.is_alive()


def test_a_write_returns_its_revision(private_clerk):
    first = private_clerk.put("revisions", "a")

    assert private_clerk.append("revisions", "b") == first + 1
    with private_clerk.pipeline() as pipeline:
        last = [pipeline.submit(op.put("revisions", "c")) for _ in range(3)][-1]
    assert last.result() == private_clerk.revision == first + 4


def test_an_idle_clerk_acknowledges_its_results(clerk):
    clerk.put("idle", "v")
    connections = actor_of(clerk)._connections

    until(lambda: results_kept(connections.core) == ())

    until(lambda: connections.due() == float("inf"))


@pytest.mark.slow
def test_a_write_to_a_hung_node_has_an_unknown_outcome():
    with Cluster(nodes=1) as cluster, cluster.clerk(timeout=30) as clerk:
        clerk.put("k", "1")
        cluster.pause("node1")
        with pytest.raises(OutcomeUnknown, match="may or may not have been applied"):
            clerk.append("k", "2", timeout=0.3)
        with pytest.raises(NotApplied):
            clerk.get("k", timeout=0.3)
        cluster.resume("node1")

        clerk.append("k", "3")
        assert clerk.get("k") in (b"13", b"123")


def test_no_write_is_lost_when_the_leader_is_killed_or_hangs():
    with Cluster(nodes=3) as cluster, cluster.clerk(timeout=30) as clerk:
        written = b""
        for break_node, heal in ((cluster.kill, cluster.start), (cluster.pause, cluster.resume)):
            leader = cluster.leader()
            futures = [clerk.submit(op.append("k", f"<{leader}{n}>")) for n in range(50)]
            break_node(leader)
            futures += [clerk.submit(op.append("k", f"<{leader}{n}>")) for n in range(50, 100)]
            wait(futures, timeout=30)
            assert [future.exception(0) for future in futures] == [None] * 100
            written += b"".join(f"<{leader}{n}>".encode() for n in range(100))
            heal(leader)
            assert clerk.get("k") == written


def test_revoking_a_lease_reports_whether_it_was_still_alive(clerk):
    lease, lost = clerk.lease(30), clerk.lease(30)
    clerk.revoke(lost)
    assert [lease.revoke(), lease.revoke(), lost.revoke()] == [True, False, False]


def test_a_call_ends_neither_before_its_timeout_nor_long_after():
    with Clerk(NO_SERVER) as clerk:
        started_at = time.monotonic()
        with pytest.raises(Unavailable):
            clerk.get("k", timeout=0.5)
        assert 0.5 <= time.monotonic() - started_at < 5


def test_a_watch_starts_after_the_given_revision_or_else_now(clerk):
    before = clerk.put("watched", "1")
    clerk.put("watched", "2")
    now = clerk.watch("watched")
    clerk.put("watched", "3")

    past = clerk.watch("watched", after=before)

    assert [next(past).value, next(past).value, next(now).value] == [b"2", b"3", b"3"]


def test_renewing_too_many_leases_names_the_right_limit(clerk):
    with pytest.raises(TooLarge, match=r"list of leases .* the limit is 1024"):
        clerk.keep_alive(*range(1, 1_026))


def test_too_large_names_an_oversized_number_or_compare_key(clerk):
    with pytest.raises(TooLarge, match=f"the number is .* the limit is {2**63 - 1}"):
        clerk.increment("k", 2**63)
    for request in (op.create("k" * 16_385, ""), op.txn([op.exists("k" * 16_385)])):
        with pytest.raises(TooLarge, match="the key is"):
            clerk.call(request)


def test_a_transaction_sees_its_writes_through_its_own_space_name_and_commits_once(clerk):
    clerk.create_space("own")
    for name, own in (("", clerk), ("own", clerk.space("own"))):
        with own.transaction() as transaction:
            transaction.increment("named")
            assert transaction.space(name).get("named") == b"1"
            assert transaction.commit()
        assert own.get("named") == b"1"
    clerk.drop_space("own")


def test_a_space_of_a_space_is_the_second_space_for_reads_and_watches(clerk):
    clerk.create_space("outer")
    clerk.create_space("inner")
    nested = clerk.space("outer").space("inner")
    with nested.watch() as watch:
        clerk.space("inner").put("k", "v")
        assert next(watch).value == nested.get("k") == b"v"
    nested.close()  # it shares the clerk's connections, so this does nothing
    assert clerk.drop_space("outer") and clerk.drop_space("inner")


def test_ttls_can_be_set_read_replaced_and_removed(clerk):
    leases = clerk.leases()
    clerk.put("ttl", "1", ttl=timedelta(minutes=30))
    assert 1_700 < clerk.ttl("ttl") <= 1_810
    assert clerk.lookup("ttl").lease == 0 < clerk.lookup("ttl").deadline_ms
    assert clerk.expire("ttl", 60) and clerk.ttl("ttl") < 100
    assert clerk.persist("ttl") and not clerk.persist("ttl") and clerk.ttl("ttl") is None
    assert not clerk.expire("no-ttl", 60) and clerk.ttl("no-ttl") is None

    assert clerk.create("job", "claimed", ttl=60) and not clerk.create("job", "again", ttl=999)
    assert clerk.ttl("job") < 100
    clerk.put("job", "done")
    assert clerk.ttl("job") is None

    assert [clerk.increment("hits", ttl=ttl) for ttl in (60, 999)] == [1, 2]
    assert clerk.ttl("hits") < 100
    assert set(clerk.leases()) <= set(leases)
    with pytest.raises(ValueError, match="ttl must be more than 0"):
        clerk.put("ttl", "1", ttl=0)


def test_an_expired_key_appears_as_a_deletion_in_a_watch(clerk):
    with clerk.watch(key="expiring", puts=False) as watch:
        clerk.put("expiring", "1", ttl=0.05)
        assert next(watch).is_delete and not clerk.exists("expiring")


def test_get_many_and_put_many_are_atomic_under_concurrent_writes(clerk):
    keys = [f"atomic/{number}" for number in range(300)]
    clerk.put_many(dict.fromkeys(keys, "start"))
    writes = [clerk.submit(op.put_many(dict.fromkeys(keys, str(n)))) for n in range(60)]

    while not writes[-1].done():
        with clerk.as_user(None) as reader:  # its small first window splits the reads
            assert len(set(reader.get_many(keys, timeout=30))) == 1
    assert clerk.get_many([keys[0], "missing"], None) == [b"59", None]
    assert clerk.get_many([]) == [] and clerk.delete_prefix("atomic/") == 300


def test_a_finished_transaction_cannot_be_used(clerk):
    with clerk.transaction() as committed:
        committed.put("finished", "1")
    with suppress(ZeroDivisionError), clerk.transaction() as discarded:
        discarded.put("finished", str(1 / 0))

    for transaction in (committed, discarded.space("other")):
        for method, args in (("put", ("k", "v")), ("get", ("k",)), ("commit", ())):
            with pytest.raises(TransactionClosed, match="start a new one"):
                getattr(transaction, method)(*args)


def test_a_conflict_fails_a_transaction_and_is_retried_by_transact(clerk):
    attempts = []

    def double(transaction) -> None:
        attempts.append(transaction.get("doubled"))
        if len(attempts) < 3:
            clerk.increment("doubled")
        transaction.put("doubled", attempts[-1] * 2)

    with pytest.raises(Conflict), clerk.transaction() as transaction:
        double(transaction)
    clerk.transact(double)

    assert (attempts, clerk.get("doubled")) == ([b"", b"1", b"2"], b"22")


def test_a_lost_lease_is_logged(clerk, caplog):
    lease = clerk.lease(0.9)
    clerk.revoke(lease)

    until(lambda: f"lease {lease.id} is lost" in caplog.text)
    with pytest.raises(LeaseExpired):
        lease.check()


def test_several_keys_are_deleted_in_one_revision(private_clerk):
    revision = private_clerk.put_many({"several/a": "", "several/b": ""})
    assert private_clerk.delete("several/a", "several/b", "several/a", "several/missing") == 2
    assert private_clerk.delete_many([]) == 0 and private_clerk.revision == revision + 1


def test_get_renews_the_ttl_of_an_existing_key_only(clerk):
    clerk.put("sliding", "ann", ttl=60)
    assert clerk.get("sliding", ttl=600) == b"ann" and clerk.ttl("sliding") > 60
    assert clerk.get("sliding/missing", None, ttl=600) is None
    assert not clerk.exists("sliding/missing")


def test_a_write_sees_when_it_was_logged_and_a_read_cannot_write(clerk):
    before = clerk.call(op.wall_clock())
    logged_ms, _ = clerk.txn(then=[op.wall_clock(), op.delete("k")]).results
    assert before <= logged_ms <= clerk.call(op.wall_clock())
    with pytest.raises(InvalidRequest):
        clerk.call(op.txn(then=[op.delete("k")], consistency="stale"))


def test_a_write_returns_the_revision_only_if_its_command_declares_that(private_clerk):
    assert private_clerk.batch([op.put("k", "v"), op.Request(Noop())]) == [
        private_clerk.revision,
        None,
    ]
