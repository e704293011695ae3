"""The blocking Clerk on a real node."""

import gc
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from types import CodeType, FrameType
from typing import Any, assert_type

import pytest

from kvorum import (
    BatchFailed,
    Clerk,
    ClerkClosed,
    Cluster,
    NotANumber,
    NotApplied,
    OutcomeUnknown,
    TooLarge,
    Unavailable,
    op,
)
from kvorum.actors.clerk import threaded
from kvorum.actors.clerk.threaded import Runner
from kvorum.kv.client.op import Item
from tests.client.conftest import results_kept, run_in_fork, runner_of
from tests.cluster.harness.cluster import until

NO_SERVER = ["127.0.0.1:1"]

Trace = Callable[[FrameType, str, Any], Any]


def test_a_value_is_read_as_it_was_written(clerk):
    """Text is stored as UTF-8, bytes are stored unchanged."""
    clerk.put("colour", "grün")
    clerk.append(b"colour", b"\x00\xff")

    assert clerk.get("colour") == "grün".encode() + b"\x00\xff"
    assert clerk.get(bytearray(b"colour")) == clerk.get("colour", consistency="lease")


def test_a_default_tells_missing_from_empty(clerk):
    """A missing key reads as the empty value, unless the caller wants to know."""
    clerk.put("empty", b"")

    assert clerk.get("empty") == clerk.get("missing") == b""
    assert clerk.get("empty", None) == b""
    assert clerk.get("missing", None) is None


def test_lookup_tells_when_a_key_changed(clerk):
    """As revisions of the store; of a missing key there is nothing to tell."""
    create_revision = clerk.put("looked-up", "a")
    mod_revision = clerk.put("looked-up", "b")

    assert clerk.lookup("looked-up") == Item(b"looked-up", b"b", 2, create_revision, mod_revision)
    assert clerk.lookup("never-there") is None


def test_a_write_returns_what_was_there_before(clerk: Clerk):
    """If the caller asks for it; type checkers know."""
    create_revision = assert_type(clerk.put("replaced", "1"), int)
    before = assert_type(clerk.increment("replaced", 2, previous=True), Item | None)
    after = clerk.submit(op.previous(op.delete("replaced")))

    assert before == Item(b"replaced", b"1", 1, create_revision, create_revision)
    assert after.result() == Item(b"replaced", b"3", 2, create_revision, create_revision + 1)
    assert clerk.put("replaced", "4", previous=True) is None


def test_a_batch_returns_all_results_in_order(clerk, monkeypatch):
    """Also where it has more calls than may be on their way."""
    monkeypatch.setattr("kvorum.client.clerk.IN_FLIGHT_MAX", 3)
    clerk.put("read", "by a batch")
    additions = [op.increment("batched") for _ in range(7)]

    assert clerk.batch([*additions, op.get("read")]) == [1, 2, 3, 4, 5, 6, 7, b"by a batch"]
    assert clerk.batch([]) == []


def test_an_error_in_a_batch_stops_no_other_operation(clerk):
    """What is raised has all results and errors; after a wrong argument, nothing was sent."""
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

    revision, no_number, too_large, total = failed.value.results
    assert (type(no_number), type(too_large)) == (NotANumber, TooLarge)
    assert (revision, total) == (clerk.lookup("b1").create_revision, 1)
    assert clerk.get("b3") == b"1"


def test_a_batch_of_a_closed_clerk_fails_as_a_whole(cluster):
    """Each of its operations has an error."""
    clerk = Clerk(cluster.endpoints)
    clerk.close()
    with pytest.raises(BatchFailed) as failed:
        clerk.batch([op.get("a"), op.put("a", "1")])

    assert [type(error) for error in failed.value.results] == [ClerkClosed, ClerkClosed]


def test_an_argument_that_makes_no_sense_ends_its_own_call_only(clerk):
    """The clerk serves other threads too."""
    for call in (
        lambda: clerk.get("k", revision=-1),
        lambda: clerk.increment("k", "5"),
        lambda: clerk.call(op.page(limit=-1)),
    ):
        with pytest.raises(NotApplied, match="invalid argument"):
            call()

    clerk.put("after all", "v")


def test_futures_are_done_when_their_calls_are(clerk):
    """Writes of one thread take effect in order, however many are unanswered."""
    writes = [clerk.submit(op.append("futures", f"{number},")) for number in range(200)]
    revisions = [write.result() for write in writes]
    assert revisions == list(range(revisions[0], revisions[0] + 200))

    assert clerk.submit(op.get("futures")).result() == b"".join(b"%d," % n for n in range(200))
    assert clerk.submit(op.lookup("futures-missing")).result() is None
    assert not writes[0].cancel()


def test_a_pipeline_waits_at_its_end(clerk):
    """Its calls do not wait for each other, and each has its own result."""
    with clerk.pipeline() as pipeline:
        for number in range(100):
            pipeline.submit(op.append("pipeline", f"{number},"))
        found = pipeline.submit(op.get("empty-in-pipeline"))
        missing = pipeline.submit(op.lookup("missing-in-pipeline"))

    assert clerk.get("pipeline") == b"".join(b"%d," % n for n in range(100))
    assert (found.result(), missing.result()) == (b"", None)


def test_several_threads_may_wait_for_one_call(clerk):
    """Such as the end of a pipeline's block, and a thread that wants one of its results."""
    found = []
    with clerk.pipeline() as pipeline:
        calls = [pipeline.submit(op.put(f"waited/{number}", "v")) for number in range(200)]
        waiting = [
            threading.Thread(target=lambda: found.append(calls[-1].result()), daemon=True)
            for _ in range(3)
        ]
        for thread in waiting:
            thread.start()
    for thread in waiting:
        thread.join(30)

    assert found == [calls[-1].result()] * 3


def test_a_pipeline_has_a_limit_on_unanswered_calls(clerk, monkeypatch):
    """At the limit a new call waits for the oldest one."""
    monkeypatch.setattr("kvorum.client.clerk.IN_FLIGHT_MAX", 3)
    with clerk.pipeline() as pipeline:
        for number in range(20):
            pipeline.submit(op.append("bounded", f"{number},"))
            assert len(pipeline._calls) <= 3

    assert clerk.get("bounded") == b"".join(b"%d," % n for n in range(20))


def test_a_pipeline_raises_the_first_error_and_does_the_rest(clerk):
    """An error of one call ends no other."""
    pipeline = clerk.pipeline()
    pipeline.submit(op.put("fits", "1"))
    pipeline.submit(op.put("too long", bytes(1_572_865)))
    pipeline.submit(op.put("fits too", "2"))
    with pytest.raises(TooLarge):
        pipeline.wait()

    assert (clerk.get("fits"), clerk.get("fits too")) == (b"1", b"2")
    pipeline.wait()  # the error was raised already


def test_an_error_in_the_block_of_a_pipeline_is_raised_at_once(clerk):
    """The pipeline does not wait for its calls then."""

    def body() -> None:
        with clerk.pipeline() as pipeline:
            pipeline.submit(op.put("", "v"))

    with pytest.raises(ValueError, match="must not be empty"):
        body()


def test_many_threads_share_a_clerk(clerk):
    """Each append is there once."""

    def work(name: int) -> None:
        for number in range(20):
            clerk.append("shared", f"<{name}.{number}>")

    threads = [threading.Thread(target=work, args=(name,)) for name in range(16)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    found = clerk.get("shared")
    for name in range(16):
        places = [found.index(b"<%d.%d>" % (name, number)) for number in range(20)]
        assert places == sorted(places)
    assert found.count(b"<") == 320


def test_a_lone_caller_runs_the_turns_itself(clerk, monkeypatch):
    """The clerk's own thread is not woken, which saves two context switches."""
    clerk.put("k", "v")
    loop = runner_of(clerk)
    turn, ran = loop._turn, []

    def count() -> None:
        ran.append(threading.get_ident())
        turn()

    monkeypatch.setattr(loop, "_turn", count)
    for number in range(20):
        clerk.put("k", f"{number}")
        assert clerk.get("k") == f"{number}".encode()

    assert set(ran) == {threading.get_ident()}
    assert loop._background_wakeups.empty() and loop._running_thread == threaded.NO_THREAD


def test_unanswered_calls_end_after_the_running_thread_has_left(clerk):
    """Many threads mix blocking calls, futures and pipelines."""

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


def test_an_interrupt_while_waiting_ends_only_that_call(monkeypatch):
    """Calls of other threads, and later calls, still work."""
    with Clerk(NO_SERVER, timeout=0.3) as clerk:
        loop = runner_of(clerk)
        sleep = loop._sleep

        def interrupt() -> None:
            monkeypatch.setattr(loop, "_sleep", sleep)
            raise KeyboardInterrupt

        monkeypatch.setattr(loop, "_sleep", interrupt)
        with pytest.raises(KeyboardInterrupt):
            clerk.get("k")
        with pytest.raises(Unavailable):
            clerk.get("k")


def test_an_interrupt_within_a_turn_closes_the_clerk(monkeypatch):
    """The state may be inconsistent: waiting calls end, and later calls are refused."""
    with Clerk(NO_SERVER) as clerk:
        connections = runner_of(clerk)._connections
        decide = connections.step

        def interrupt() -> None:
            monkeypatch.setattr(connections, "step", decide)
            raise KeyboardInterrupt

        monkeypatch.setattr(connections, "step", interrupt)
        with pytest.raises(KeyboardInterrupt):
            clerk.get("k")
        with pytest.raises(ClerkClosed):
            clerk.get("k")
        runner_of(clerk)._thread.join(30)
        assert not runner_of(clerk)._thread.is_alive()


@pytest.mark.parametrize("place", range(1, 25))
def test_an_interrupt_at_any_line_leaves_no_call_waiting_for_ever(place):
    """Ctrl-C may come between any two lines; another thread runs the turns of later calls."""
    functions = (Runner.wait, Runner._run_turns, Runner._stop_running)
    codes = {function.__code__ for function in functions}
    with Clerk(NO_SERVER, timeout=0.02) as clerk:
        with suppress(KeyboardInterrupt, Unavailable), _interrupted(codes, place):
            clerk.get("k")
        assert isinstance(_ended_elsewhere(clerk), Unavailable | ClerkClosed)
        with pytest.raises((Unavailable, ClerkClosed)):
            clerk.get("k")


@contextmanager
def _interrupted(functions: set[CodeType], place: int) -> Iterator[None]:
    """Interrupts this thread before the line of that number in these functions."""
    left = place

    def trace(frame: FrameType, event: str, _: object) -> Trace | None:
        nonlocal left
        if event == "line":
            left -= 1
            if left == 0:
                raise KeyboardInterrupt
        return trace if frame.f_code in functions else None

    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(None)


def _ended_elsewhere(clerk: Clerk) -> BaseException | None:
    """The error of a call for which another thread runs the turns."""
    try:
        return clerk.submit(op.get("k")).exception(10)
    except ClerkClosed as closed:
        return closed
    except TimeoutError as stuck:
        return stuck


def test_errors_name_the_limit_that_was_exceeded(clerk):
    """Before and after the clerk has received the limits from a server."""
    for _ in range(2):
        with pytest.raises(TooLarge, match=r"value is too large; the limit is 1572864 bytes"):
            clerk.put("k", bytes(1_700_000))
        with pytest.raises(TooLarge, match=r"key is too large; the limit is 500 bytes"):
            clerk.get(bytes(501))
        clerk.get("k")
    with pytest.raises(
        TooLarge, match=r"transaction is too large; the limit is \d+ bytes and 1024 operations"
    ):
        clerk.txn(then=[op.put("k", bytes(1_000_000))] * 3)
    with pytest.raises(TooLarge, match=r"value is too large; the limit is 1572864 bytes"):
        clerk.txn(then=[op.txn(then=[op.put("k", bytes(1_572_865))])])
    clerk.put("long", bytes(262_145))
    with pytest.raises(TooLarge, match=r"result is too large; the limit is 262144 bytes"):
        clerk.delete("long", previous=True)
    with pytest.raises(ValueError, match="must not be empty"):
        clerk.put("", "v")
    with pytest.raises(TypeError, match="bytes or str, not int"):
        clerk.put("k", 1)
    with pytest.raises(ValueError, match="'linearizable', 'lease' or 'stale'"):
        clerk.get("k", consistency="quick")


def test_an_append_past_the_limit_changes_nothing(clerk):
    """The value is unchanged, and the clerk still works."""
    part = bytes(1_000_000)
    clerk.put("long", part)
    with pytest.raises(TooLarge):
        clerk.append("long", part)

    clerk.append("long", "end")
    assert clerk.get("long") == part + b"end"


def test_without_a_server_a_call_is_not_applied():
    """Nothing was sent, so the outcome is certain."""
    with Clerk(NO_SERVER, timeout=0.2) as clerk:
        with pytest.raises(Unavailable, match=r"tried 127.0.0.1:1 .* \(key b'k'\)") as caught:
            clerk.put("k", "v")
        assert caught.value.key == b"k"
        with pytest.raises(Unavailable):
            clerk.get("k")
        assert clerk.admin.statuses(timeout=0.1) == {NO_SERVER[0]: None}


def test_one_working_endpoint_is_enough(cluster):
    """The clerk tries one after the other."""
    endpoints = [*NO_SERVER, "no.such.host.invalid:7101", *cluster.endpoints]
    with Clerk(endpoints, timeout=30, public_key="none") as clerk:
        clerk.put("found", "yes")
        assert clerk.get("found") == b"yes"


def test_a_closed_clerk_refuses_calls(cluster):
    """Waiting calls end with ClerkClosed too; closing twice does nothing."""
    clerk = Clerk(NO_SERVER)
    waiting: list[Future[int]] = [clerk.submit(op.put("k", "v")) for _ in range(3)]
    clerk.close()
    clerk.close()

    assert all(isinstance(future.exception(1), ClerkClosed) for future in waiting)
    with pytest.raises(ClerkClosed):
        clerk.put("k", "v")
    assert cluster.endpoints


def test_a_callback_may_start_a_call_but_not_wait_for_it(clerk):
    """It runs on the clerk's thread, which would wait for itself for ever."""
    errors: list[object] = []
    done = threading.Event()

    def callback(_: Future[int]) -> None:
        try:
            clerk.get("k")
        except RuntimeError as error:
            errors.append(error)
        clerk.submit(op.put("k", "w")).add_done_callback(lambda _: done.set())

    clerk.submit(op.put("k", "v")).add_done_callback(callback)

    assert done.wait(30)
    assert len(errors) == 1


def test_a_forked_child_gets_its_own_session_and_leaves_the_parents_leases_alone(clerk):
    lease, watch = clerk.lease(30), clerk.watch("forked/")
    clerk.put("forked/parent", "alive", lease=lease)
    next(watch)
    assert watch.poll(0) is None  # its waiting read is in flight during the fork
    session = runner_of(clerk).router.session().id

    def child() -> None:
        with clerk, lease, clerk.lease(30) as own:
            clerk.put("forked/child", "1", lease=own)
            assert next(watch).key == b"forked/child"
            assert runner_of(clerk).router.session().id not in (0, session)
            assert lease.is_lost and not own.is_lost

    assert run_in_fork(child) == 0
    assert clerk.get("forked/parent") == b"alive" and not lease.is_lost
    assert lease.revoke() and runner_of(clerk).router.session().id == session
    watch.close()


def test_the_thread_of_a_deleted_clerk_ends(cluster):
    """Even if close() was never called."""
    clerk = Clerk(cluster.endpoints)
    thread = runner_of(clerk)._thread
    clerk.get("k")
    del clerk
    gc.collect()

    thread.join(10)
    assert not thread.is_alive()


def test_a_write_returns_the_revision_that_it_has_made(clerk):
    """Each write adds one; `revision` is the latest that the clerk knows."""
    first = clerk.put("revisions", "a")

    assert clerk.append("revisions", "b") == first + 1
    with clerk.pipeline() as pipeline:
        last = [pipeline.submit(op.put("revisions", "c")) for _ in range(3)][-1]
    assert last.result() == clerk.revision == first + 4


def test_an_idle_clerk_acknowledges_its_results(clerk):
    """Within about a second the node can delete them; then the clerk sleeps."""
    clerk.put("idle", "v")
    loop = runner_of(clerk)

    until(lambda: results_kept(loop.router) == ())

    until(lambda: loop._running_thread == threaded.NO_THREAD and not loop._has_timer)
    assert loop._connections.due() == float("inf")


def test_a_write_that_was_sent_and_not_answered_is_unknown():
    """C1: a node that hangs may have executed it; once it continues, later calls work."""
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


def test_a_clerk_finds_the_next_leader():
    """No write is lost when the leader is killed or hangs."""
    with Cluster(nodes=3) as cluster, cluster.clerk(timeout=30) as clerk:
        written = b""
        for hurt, heal in ((cluster.kill, cluster.start), (cluster.pause, cluster.resume)):
            leader = cluster.leader()
            futures = [clerk.submit(op.append("k", f"<{leader}{n}>")) for n in range(50)]
            hurt(leader)
            futures += [clerk.submit(op.append("k", f"<{leader}{n}>")) for n in range(50, 100)]
            wait(futures, timeout=30)
            assert [future.exception(0) for future in futures] == [None] * 100
            written += b"".join(f"<{leader}{n}>".encode() for n in range(100))
            heal(leader)
            assert clerk.get("k") == written


def test_the_end_of_a_lease_tells_whether_it_had_lived_until_then(clerk):
    """Whoever relied on it learns whether that was right."""
    lease, lost = clerk.lease(30), clerk.lease(30)
    clerk.revoke(lost)
    assert [lease.revoke(), lease.revoke(), lost.revoke()] == [True, False, False]


def test_deadlines_are_kept():
    """C4: a call ends neither before its timeout nor long after it."""
    with Clerk(NO_SERVER) as clerk:
        began = time.monotonic()
        with pytest.raises(Unavailable):
            clerk.get("k", timeout=0.5)
        assert 0.5 <= time.monotonic() - began < 5


def test_a_watch_from_the_past_begins_with_what_was_there(clerk):
    """And one from now on with the first change after the call."""
    before = clerk.put("watched", "1")
    clerk.put("watched", "2")
    now = clerk.watch("watched")
    clerk.put("watched", "3")

    past = clerk.watch("watched", after=before)

    assert [next(past).value, next(past).value, next(now).value] == [b"2", b"3", b"3"]


def test_too_many_renewals_name_their_limit(clerk):
    """Not that of a value."""
    with pytest.raises(TooLarge, match=r"list of leases .* the limit is 1024"):
        clerk.keep_alive(*range(1, 1_026))


def test_an_error_names_what_is_too_large(clerk):
    """Also a number, and the key of a compare."""
    with pytest.raises(TooLarge, match=f"the number is .* the limit is {2**63 - 1}"):
        clerk.increment("k", 2**63)
    for request in (op.create("k" * 501, ""), op.txn([op.exists("k" * 501)])):
        with pytest.raises(TooLarge, match="the key is"):
            clerk.call(request)


def test_a_transaction_sees_its_writes_under_the_name_of_its_own_space(clerk):
    """And the end of its block does not repeat what it has committed."""
    clerk.create_space("own")
    for name, own in (("", clerk), ("own", clerk.space("own"))):
        with own.transaction() as transaction:
            transaction.increment("named")
            assert transaction.space(name).get("named") == b"1"
            assert transaction.commit()
        assert own.get("named") == b"1"
    clerk.drop_space("own")
