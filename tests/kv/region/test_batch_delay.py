"""kv/region/batch_delay.py: which clients a batch waits for, and for how long."""

import pytest

from kvorum.kv.region.batch_delay import (
    CLIENTS_PER_MS,
    DELAY_MS_MAX,
    FEW_MISSING_SHARE,
    LARGE_BATCH_BYTES,
    MISSING_SHARE_MAX,
    SKIPPED_MAX,
    SLOW_CLIENTS_MAX,
    BatchDelay,
)

REQUEST_BYTES = 300
LONG_MS = 1_000


class Batches:
    """The next batch of one server, in time that passes only here."""

    def __init__(self) -> None:
        self.now_ms = LONG_MS
        self.delay = BatchDelay()
        self.gathered: list[bytes] = []
        self.size = 0

    def answer(self, *clients: bytes) -> None:
        """The batch that these were in is settled."""
        self.delay.begin(set(clients), self.gathered, self.now_ms)

    def answer_long_ago(self, *clients: bytes) -> None:
        """They were in a batch before."""
        self.answer(*clients)
        self.now_ms += LONG_MS

    def ask(self, *clients: bytes, size: int = REQUEST_BYTES) -> None:
        """These ask for something, in one turn."""
        for client in clients:
            self.gathered.append(client)
            self.size += size
            self.delay.on_request(client)

    @property
    def is_delayed(self) -> bool:
        """Whether the next one waits for more at the end of this turn; if not, it has left."""
        is_delayed = self.delay.is_due(self.size, self.now_ms)
        if not is_delayed:
            self.gathered, self.size = [], 0
        return is_delayed

    def delayed_ms(self) -> int:
        """For how long it waits, if nobody asks."""
        began_ms = self.now_ms
        while self.is_delayed:
            self.now_ms += 1
        return self.now_ms - began_ms


@pytest.fixture
def batches():
    """Nothing was ever answered."""
    return Batches()


def many(count):
    """So many clients."""
    return [b"%d" % number for number in range(count)]


def test_two_clients_that_ask_without_a_pause_share_each_batch(batches):
    """Else each would wait for the other's batch, and then for its own."""
    batches.answer(b"b")
    batches.answer(b"a")
    for _ in range(3):
        batches.ask(b"b")
        batches.answer(b"a", b"b")
        assert batches.is_delayed
        batches.ask(b"a")
        assert not batches.is_delayed


def test_two_halves_of_the_clients_become_one_batch(batches):
    """Each was in one of the two batches before, and not in the last."""
    batches.answer(b"a")
    batches.answer(b"b")
    batches.ask(b"b")
    batches.answer(b"a")
    assert batches.is_delayed


def test_a_lone_client_waits_for_nobody(batches):
    """Its request leaves with the turn in which it came."""
    for _ in range(3):
        batches.answer(b"a")
        batches.ask(b"a")
        assert not batches.is_delayed


def test_no_batch_waits_for_a_client_that_asked_once(batches):
    """A client that never comes again must not cost the others anything."""
    batches.answer_long_ago(b"a")
    batches.ask(b"a")
    batches.answer(b"a", b"once")
    assert not batches.is_delayed


def test_a_batch_does_not_wait_for_the_slowest_client(batches):
    """One in twenty may be missing."""
    *clients, slow = many(round(1 / MISSING_SHARE_MAX))
    batches.answer_long_ago(*clients, slow)
    batches.answer(*clients, slow)
    batches.ask(*clients[1:])
    assert batches.is_delayed
    batches.ask(clients[0])
    assert not batches.is_delayed


def test_requests_of_other_clients_do_not_end_the_delay(batches):
    """Those that were just answered are still missing."""
    batches.answer_long_ago(*many(3))
    batches.ask(b"x")
    batches.answer(*many(3))
    batches.ask(b"y", b"z", b"y")
    assert batches.is_delayed


def test_many_requests_of_one_client_count_once(batches):
    """The others are still missing."""
    batches.answer_long_ago(*many(3))
    batches.answer(*many(3))
    batches.ask(b"0", b"0", b"0")
    assert batches.is_delayed


def test_a_batch_leaves_when_a_millisecond_brings_no_request(batches):
    """The missing clients have nothing to ask, or are far away."""
    batches.answer_long_ago(*many(2))
    batches.ask(b"0")
    batches.answer(b"1")
    assert batches.delayed_ms() == 1


def test_many_clients_are_given_more_time(batches):
    """They share a machine on which each has to hear its answer first."""
    clients = many(4 * CLIENTS_PER_MS - 1)
    batches.answer_long_ago(*clients)
    batches.ask(b"x")
    batches.answer(*clients)
    assert batches.delayed_ms() == 4 + 1


def test_the_last_few_of_many_clients_are_not_given_more_time(batches):
    """All others wait for them."""
    count = 4 * CLIENTS_PER_MS
    clients = many(count)
    batches.answer_long_ago(*clients)
    batches.answer(*clients)
    batches.ask(*clients[round(count * FEW_MISSING_SHARE) :])
    assert batches.delayed_ms() == 1


def test_a_batch_waits_as_long_as_requests_come(batches):
    """Up to a bound."""
    clients = many(64)
    batches.answer_long_ago(*clients)
    batches.answer(*clients)
    began_ms = batches.now_ms
    batches.ask(clients.pop())
    while batches.is_delayed:
        batches.now_ms += 1
        batches.ask(clients.pop())
    assert batches.now_ms - began_ms == DELAY_MS_MAX


def test_a_client_that_asks_late_waits_for_nobody(batches):
    """One that pauses must not wait for another one that pauses."""
    batches.answer_long_ago(*many(2))
    batches.answer(*many(2))
    batches.now_ms += 2
    batches.ask(b"0")
    assert not batches.is_delayed


def test_a_large_batch_leaves_at_once(batches):
    """It has nothing to gain from being larger."""
    batches.answer_long_ago(*many(64))
    batches.ask(b"x", size=LARGE_BATCH_BYTES)
    batches.answer(*many(64))
    assert not batches.is_delayed


def delays_among(batches, count):
    """How many of so many batches with two quick clients waited for a slow one, in vain."""
    delayed = 0
    for _ in range(count):
        batches.ask(b"quick")
        batches.answer(b"quick", b"another", b"slow")
        batches.ask(b"another")
        delayed += batches.delayed_ms() > 0
        batches.delay.on_request(b"slow")  # when the batch has left
    return delayed


def test_a_slow_client_is_waited_for_less_and_less(batches):
    """However quick the others are."""
    batches.answer_long_ago(b"quick", b"another", b"slow")
    assert delays_among(batches, 11) == 4  # the 1st, 3rd, 6th and 11th: 1, 2 and 4 are left out
    delays_among(batches, 1_000)
    assert delays_among(batches, 10 * (SKIPPED_MAX + 1)) == 10


def test_a_client_that_is_quick_again_is_waited_for_each_time(batches):
    """This is noticed when it is tried again."""
    batches.answer_long_ago(b"quick", b"another", b"slow")
    delays_among(batches, 1_000)
    tried = 0
    for _ in range(SKIPPED_MAX + 10):
        batches.ask(b"quick", b"another")
        batches.answer(b"quick", b"another", b"slow")
        tried += batches.is_delayed
        batches.ask(b"slow")
        assert not batches.is_delayed
    assert tried >= 10


def test_no_more_clients_are_remembered_as_slow_than_their_bound(batches):
    """At the bound all are forgotten, and waited for again."""
    clients = many(SLOW_CLIENTS_MAX)
    batches.answer_long_ago(*clients, b"last")
    batches.answer(*clients)
    batches.ask(b"x")
    assert batches.delayed_ms() > 0
    batches.ask(b"x")
    batches.answer(*clients)
    assert not batches.is_delayed, "all are remembered as slow"

    batches.answer_long_ago(b"another", b"last")
    batches.ask(b"another")
    batches.answer(b"another", b"last")
    assert batches.delayed_ms() > 0
    batches.answer_long_ago(*clients)
    batches.ask(b"x")
    batches.answer(*clients)
    assert batches.is_delayed
