"""Which clients a batch waits for, and for how long."""

import pytest

from kvorum.kv.region.batch_delay import DELAY_MS_MAX, LARGE_BATCH_BYTES, SLOW_MS, BatchDelay

REQUEST_BYTES = 300
LONG_MS = 1_000


class Batches:
    """Drives a BatchDelay with a fake clock."""

    def __init__(self) -> None:
        self.now_ms = LONG_MS
        self.delay = BatchDelay()
        self.queued: list[bytes] = []
        self.size = 0

    def commit(self, *clients: bytes) -> None:
        """Commit a batch that contained these clients."""
        self.delay.start(set(clients), self.queued, self.now_ms, commit_ms=0)

    def commit_long_ago(self, *clients: bytes) -> None:
        """Record that these clients were in an earlier batch."""
        self.commit(*clients)
        self.now_ms += LONG_MS

    def send(self, *clients: bytes, size: int = REQUEST_BYTES) -> None:
        """Send one request from each client within one turn."""
        for client in clients:
            self.queued.append(client)
            self.size += size
            self.delay.on_request(client)

    @property
    def is_delayed(self) -> bool:
        """Whether the next batch keeps waiting. If not, it is proposed."""
        is_delayed = self.delay.should_wait(self.size, self.now_ms)
        if not is_delayed:
            self.queued, self.size = [], 0
        return is_delayed

    def delayed_ms(self) -> int:
        """Return how long the next batch waits if no request arrives."""
        started_ms = self.now_ms
        while self.is_delayed:
            self.now_ms += 1
        return self.now_ms - started_ms


@pytest.fixture
def batches():
    return Batches()


def many(count):
    return [b"%d" % number for number in range(count)]


def test_two_closed_loop_clients_share_each_batch(batches):
    batches.commit(b"b")
    batches.commit(b"a")
    for _ in range(3):
        batches.send(b"b")
        batches.commit(b"a", b"b")
        assert batches.is_delayed
        batches.send(b"a")
        assert not batches.is_delayed


def test_two_alternating_groups_merge_into_one_batch(batches):
    batches.commit(b"a")
    batches.commit(b"b")
    batches.send(b"b")
    batches.commit(b"a")
    assert batches.is_delayed


def test_a_single_client_is_never_delayed(batches):
    for _ in range(3):
        batches.commit(b"a")
        batches.send(b"a")
        assert not batches.is_delayed


def test_a_one_off_client_is_not_waited_for(batches):
    batches.commit_long_ago(b"a")
    batches.send(b"a")
    batches.commit(b"a", b"once")
    assert not batches.is_delayed


def test_requests_of_other_clients_do_not_end_the_delay(batches):
    batches.commit_long_ago(*many(3))
    batches.send(b"x")
    batches.commit(*many(3))
    batches.send(b"y", b"z", b"y")
    assert batches.is_delayed


def test_many_requests_of_one_client_count_once(batches):
    batches.commit_long_ago(*many(3))
    batches.commit(*many(3))
    batches.send(b"0", b"0", b"0")
    assert batches.is_delayed


def test_a_batch_is_proposed_after_a_millisecond_without_requests(batches):
    batches.commit_long_ago(*many(2))
    batches.send(b"0")
    batches.commit(b"1")
    assert batches.delayed_ms() == 1


def test_steady_requests_extend_the_delay_up_to_a_limit(batches):
    clients = many(64)
    batches.commit_long_ago(*clients)
    batches.commit(*clients)
    started_ms = batches.now_ms
    batches.send(clients.pop())
    while batches.is_delayed:
        batches.now_ms += 1
        batches.send(clients.pop())
    assert batches.now_ms - started_ms == DELAY_MS_MAX


def test_a_late_request_is_not_delayed(batches):
    batches.commit_long_ago(*many(2))
    batches.commit(*many(2))
    batches.now_ms += DELAY_MS_MAX
    batches.send(b"0")
    assert not batches.is_delayed


def test_a_large_batch_is_not_delayed(batches):
    batches.commit_long_ago(*many(64))
    batches.send(b"x", size=LARGE_BATCH_BYTES)
    batches.commit(*many(64))
    assert not batches.is_delayed


def delays_among(batches, count):
    """Run `count` batches and return how many waited in vain for the slow client."""
    delayed = 0
    for _ in range(count):
        batches.send(b"quick")
        batches.commit(b"quick", b"another", b"slow")
        batches.send(b"another")
        delayed += batches.delayed_ms() > 0
        batches.delay.on_request(b"slow")  # too late for this batch
    return delayed


def test_a_slow_client_is_waited_for_only_now_and_then(batches):
    assert delays_among(batches, 50) == 1
    batches.now_ms += SLOW_MS
    assert delays_among(batches, 50) == 1


@pytest.mark.parametrize(("commit_ms", "is_waiting"), [(1, False), (8, True)])
def test_the_delay_grows_with_the_commit_latency(commit_ms, is_waiting):
    delay, clients = BatchDelay(), {b"a", b"b", b"c", b"d"}
    for _ in range(2):
        delay.start(clients, (), 0, commit_ms)
    delay.on_request(b"a")

    assert delay.should_wait(1, 0)
    assert delay.should_wait(1, 2) is is_waiting
