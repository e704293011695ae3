"""A server reads a real LMDB file whose pages have been evicted from the page cache."""

import mmap
import os
from contextlib import closing
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.command import Bound
from kvorum.kv.commands.scan import Count, Scan
from kvorum.kv.containment import Containment
from kvorum.kv.placement.peers import StoreSetup
from kvorum.kv.region.disk_queue import IN_FLIGHT_MAX, RETRY_MS, WAIT_MS_MAX, DiskQueue
from kvorum.kv.region.scheduler import PAUSED_PER_CLIENT_MAX
from kvorum.kv.timers import Timers
from kvorum.messages.client import STALE, Busy, ReadRequest
from kvorum.messages.client_codec import encode
from kvorum.messages.errors import ErrorCode
from kvorum.messages.history import CorruptRecord
from kvorum.messages.peer import Membership, Snapshot
from kvorum.platforms.pages import is_in_memory, major_faults
from kvorum.sim.wiring import StorageNode, unwrapped
from kvorum.storage.page_cache import CHECKS_MAX, PageCache
from kvorum.storage.saved import database_name
from tests.kv.conftest import FLUSH_LIMITS, LIMITS, NODE_INFO, fill
from tests.storage.pages import needs_known_layout
from tests.support.needs import needs_proc
from tests.support.waiting import pause, until

pytestmark = needs_known_layout

VOTERS = 1, 2, 3
KEYS = [b"key%04d" % number for number in range(3_000)]
VALUES = {key: key * 140 for key in Random(0).sample(KEYS, len(KEYS))}
VALUES |= {b"large%02d" % number: bytes([number]) * 20_000 for number in range(20)}
VALUES[b"huge"] = bytes(1_000_000)


class ColdNode(StorageNode):
    def __init__(self, directory) -> None:
        self.cache = PageCache()
        self.now_ms = 0
        store = StoreSetup(page_cache=self.cache)
        limits = LIMITS._replace(reads_max=1_000)
        super().__init__(
            directory, NODE_INFO, VOTERS, limits, flush_limits=FLUSH_LIMITS, store=store
        )
        fill(self.state.keyspaces[0], VALUES)
        self.state.freeze(b"", Snapshot(0, 0, Membership(VOTERS)), {0: 0})
        self.state.flush()
        self.state.release()
        self.file_bytes = self.state.disk.usage().file_bytes

    def evict(self):
        self.cache.set_cold(is_cold=True)
        self.cache.on_disk_reads(CHECKS_MAX)
        self.server.tick(0)
        self.server.turn(self.now_ms)
        self.state.disk.unmap_pages()
        with (self.state.disk.path / "data.mdb").open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        if self.cached_pages():
            pytest.skip("this file system keeps its files in memory")

    def cached_pages(self):
        starts = self.state.disk._addresses[: self.file_bytes : 4_096]
        return sum(is_in_memory(range(start, start + 1)) for start in starts)

    def send(self, *commands, client=b"clerk"):  # noqa: ANN002
        request = ReadRequest(1, STALE, tuple(map(encode_operation, commands)))
        assert self.server.on_frame(client, encode(request))

    def turn(self, elapsed_ms=1):
        self.now_ms += elapsed_ms
        return unwrapped(self.server.turn(self.now_ms).replies)

    def values(self, turn_ms=1):
        def responses():
            return [reply for _, reply in self.turn(turn_ms) if not isinstance(reply, Busy)]

        (reply,) = until(responses)
        return reply.values


@pytest.fixture
def node(tmp_path):
    if not hasattr(os, "posix_fadvise"):
        pytest.skip("this system cannot evict a file from its page cache")
    with closing(ColdNode(tmp_path)) as created:
        yield created


def get(key):
    return op.get(key).command


READS: dict[str, list[Any]] = {
    "get": [get(KEYS[7])],
    "missing key": [get(b"key1500x")],
    "large value": [get(b"huge")],
    "many keys": list(map(get, KEYS[::15])),
    "transaction": [op.txn(then=map(op.get, KEYS[::30])).command],
    "scan": [Scan(Bound(b"key1"), Bound(b"key2"), 0, 400, 0)],
    "scan of large values": [Scan(Bound(b"large"), Bound(b""), 0, 400, 0)],
    "count": [Count(Bound(b"key1"), Bound(b"key2"), 0)],
}


@pytest.mark.parametrize("name", READS)
def test_a_cold_read_has_the_same_result_and_never_blocks_the_thread(node, name):
    node.send(*READS[name])
    expected = node.values()
    node.evict()
    faults = major_faults(this_thread=True)

    node.send(*READS[name])

    assert node.turn() == []
    assert node.values() == expected
    assert major_faults(this_thread=True) == faults


def test_a_cold_get_reads_only_its_own_pages_and_a_warm_one_overtakes_it(node):
    node.evict()
    node.send(get(KEYS[0]))
    node.values()
    pages = node.cached_pages()

    node.send(get(KEYS[2_000]), client=b"cold")
    node.send(get(KEYS[0]), client=b"warm")

    assert [client for client, _ in node.turn()] == [b"warm"]
    assert node.values() == (VALUES[KEYS[2_000]],)
    assert 2 <= node.cached_pages() - pages <= 4  # two leaves, and perhaps their branch pages


def test_a_search_is_repeated_only_for_the_keys_that_may_need_further_pages(node):
    node.evict()
    node.send(get(KEYS[0]))
    node.values()
    finder = node.state.disk.page_finder(database_name(0, 0))
    warm, cold = b"k" + KEYS[0], b"k" + KEYS[2_000]

    assert finder.for_keys([warm, cold]).unfinished_keys == [cold]


@pytest.mark.parametrize("name", ["many keys", "scan"])
def test_the_file_can_be_replaced_while_a_read_waits(node, name):
    node.send(*READS[name])
    expected = node.values()
    node.state.disk.write_copy()
    node.evict()
    node.send(*READS[name])
    assert node.turn() == []

    node.state.switch_to_copy()

    # If the new file is mapped elsewhere, the old pages never arrive, and each wait has to expire.
    assert node.values(turn_ms=WAIT_MS_MAX) == expected


def test_a_stopped_region_redirects_the_reads_that_wait(node):
    node.evict()
    node.send(get(KEYS[0]))
    node.turn()

    node.server.system.stop()

    assert [reply.code for _, reply in node.server._outbox.replies] == [ErrorCode.NOT_LEADER]


def test_damage_in_a_cold_page_is_detected(node):
    path = node.state.disk.path / "data.mdb"
    with path.open("r+b") as file:
        file.write(path.read_bytes().replace(VALUES[KEYS[7]], VALUES[KEYS[8]]))
    node.evict()
    node.send(get(KEYS[7]))

    with pytest.raises(CorruptRecord):
        node.values()


def test_the_pages_that_a_client_waits_for_are_charged_to_it(node):
    node.evict()
    # The disk reads the tree, but never gets to the value.
    node.cache.start_reading = lambda each: len(each) > 4_096 or PageCache.start_reading(each)
    node.send(get(b"huge"))
    while not any(job.size > 1_000_000 for job in node.server.system._scheduler.jobs()):
        assert node.turn() == []
        pause(0.01)

    for _ in range(100):
        node.send(get(b"huge"), client=b"greedy")
    node.send(get(b"huge"), client=b"modest")
    replies = node.turn()

    assert {(to, reply.code) for to, reply in replies} == {(b"greedy", ErrorCode.OVERLOADED)}


def test_a_read_ends_on_a_file_system_that_ignores_hints(node):
    node.evict()
    node.cache.start_reading = lambda _: None
    node.send(get(KEYS[0]))
    node.turn()

    node.now_ms += WAIT_MS_MAX
    node.turn()
    node.server.tick(0)
    node.now_ms += WAIT_MS_MAX

    assert node.server.disk_queue.cache_if_cold is None
    assert node.values() == (VALUES[KEYS[0]],)

    node.now_ms += RETRY_MS  # the disk may only have been slow
    node.turn()
    node.server.tick(0)
    assert node.server.disk_queue.cache_if_cold is node.cache


def test_a_read_waits_on_the_thread_if_a_sandbox_forbids_mincore(node, monkeypatch):
    node.evict()
    node.cache.set_cold(is_cold=False)
    node.server.tick(0)
    monkeypatch.setattr("kvorum.platforms.pages._mincore", lambda: lambda *_: -1)
    node.cache.set_cold(is_cold=True)
    node.server.tick(0)

    node.send(get(KEYS[0]))

    assert [reply.values for _, reply in node.turn()] == [(VALUES[KEYS[0]],)]
    assert node.cache.misses == 0


def test_a_node_that_warms_up_while_its_hints_are_ignored_stops_checking(node):
    node.evict()
    node.server.disk_queue._on_expired(node.now_ms)
    node.server.tick(0)

    node.cache.set_cold(is_cold=False)
    node.server.tick(0)

    assert node.state._cache is None


@needs_proc  # without it, the store never asks
def test_an_unmapped_address_is_not_in_memory():
    assert not is_in_memory(range(mmap.PAGESIZE, 2 * mmap.PAGESIZE))


def test_a_cold_get_is_served_beside_an_unknown_read_that_looks_like_a_page(node):
    node.evict()
    unknown = 99, ((b"key", 0, 0, 0, 0, 0),) * 7
    request = ReadRequest(1, STALE, (encode_operation(get(KEYS[0])), unknown))
    node.server.on_frame(b"clerk", encode(request))

    assert node.values() == (VALUES[KEYS[0]], (ErrorCode.UNSUPPORTED, 0))


def test_scans_that_wait_for_the_disk_count_against_their_account(node):
    node.evict()
    node.cache.start_reading = lambda _: None
    for _ in range(PAUSED_PER_CLIENT_MAX + 1):
        node.send(*READS["scan"])

    assert [reply.code for _, reply in node.turn()] == [ErrorCode.OVERLOADED]


def test_writers_wait_for_the_pages_that_a_cold_flush_will_copy(node, monkeypatch):
    monkeypatch.setattr("kvorum.kv.server.flush.UNFLUSHED_BYTES_MAX", 4_000_000)
    policy = node.server._flush_policy
    policy._limits = FLUSH_LIMITS._replace(bytes_max=2_000_000)
    fill(node.state.keyspaces[0], {key + b"x": b"" for key in KEYS[::3]})
    assert not policy.is_behind(0)

    node.evict()
    node.server.tick(0)
    node.turn()

    assert policy.is_behind(0)


def test_a_large_fetch_does_not_hold_up_another_account():
    timers, done = Timers(), list[str]()
    queue = DiskQueue(Mock(), timers, Containment())
    queue.fetch(b"scanner", [range(1)] * 10 * IN_FLIGHT_MAX, lambda: done.append("scan"))
    queue.fetch(b"reader", [range(1)], lambda: done.append("get"))

    timers.advance(1)
    timers.advance(2)

    assert done == ["get"]
