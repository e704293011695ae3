"""A read that fits in one slice sees one state, whichever commands it contains."""

from typing import Any

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.admin import record_backup, remember_backup, set_alarm
from kvorum.kv.commands import COMMANDS, OPCODE, TRANSACTION, encode
from kvorum.kv.commands.spec import Kind
from kvorum.kv.region.shared import SLICE_STEPS
from kvorum.messages.client import STALE, ReadRequest, ReadResponse
from kvorum.messages.history import NotInMemory
from kvorum.messages.meta import NOSPACE
from tests.kv.commands.examples import GOLDEN
from tests.kv.conftest import LAYOUT, fill
from tests.kv.direct import SLICED_LIMITS, DirectCluster

LEASE = 7
"""The lease that the examples in GOLDEN read."""

EXAMPLES = {operation[OPCODE]: operation for _, operation in GOLDEN}

READS = {
    spec.command.__name__: opcode for opcode, spec in COMMANDS.items() if spec.kind is Kind.READ
}

HALF_A_SLICE = encode(op.page("scanned/", "scanned0", limit=1, min_mod_revision=100).command)
"""A search in which no key matches. It is charged about two steps for each one."""

CHANGES = [
    op.put("k", "changed", ttl=60),
    op.revoke(LEASE),
    op.grant(60, lease=LEASE + 1),
    op.create_space("s", sharded=True),
    remember_backup(1, 1),
    record_backup(1),
    set_alarm(NOSPACE, 1, active=True),
]
"""Writes that change every kind of state that a transaction can read."""


class ColdCache:
    """Lacks a page for every other read. The disk fetches it at once."""

    is_cold = True

    def __init__(self) -> None:
        self.misses_next = False

    def attach(self, _state):
        pass

    def wants_check(self):
        return False

    def without_waiting(self, read):
        self.misses_next = not self.misses_next
        if self.misses_next:
            raise NotInMemory(range(4_096))
        return read()

    def start_reading(self, _extent):
        pass

    def is_in_memory(self, _extent):
        return True


def just_written(*, is_cold):
    """Return a cluster whose scans give way, because it has just applied a write."""
    limits = SLICED_LIMITS._replace(slice_steps=SLICE_STEPS, value_bytes_max=10_000)
    cluster = DirectCluster(limits, LAYOUT)
    fill(cluster.node.store, {b"scanned/%04d" % number: b"" for number in range(SLICE_STEPS // 4)})
    cluster.turn_ms = 0
    cluster.call(op.grant(600, lease=LEASE))
    for number in range(5):  # the examples read at revision 5
        cluster.call(op.put("k", str(number), lease=LEASE))
    if is_cold:
        disk_queue = cluster.node.server.disk_queue
        disk_queue._cache = disk_queue.cache_if_cold = ColdCache()
    return cluster


def after_a_scan(opcode):
    """Return a request for a command's example, after a scan if a transaction can contain it."""
    operation = EXAMPLES[opcode]
    if COMMANDS[opcode].is_nestable:
        operation = TRANSACTION, (), (HALF_A_SLICE, operation), ()
    return ReadRequest(1, STALE, (operation,))


@pytest.mark.parametrize("is_cold", [False, True], ids=["warm", "cold"])
@pytest.mark.parametrize("name", [name for name in READS if COMMANDS[READS[name]].reads_live_state])
def test_a_read_of_live_state_does_not_pause(name, is_cold):
    node = just_written(is_cold=is_cold).node

    assert node.send(b"reader", after_a_scan(READS[name]))
    assert not node.region.reads.paused


@pytest.mark.parametrize("is_cold", [False, True], ids=["warm", "cold"])
@pytest.mark.parametrize(
    "name", [name for name in READS if not COMMANDS[READS[name]].reads_live_state]
)
def test_any_other_read_may_pause_and_misses_the_writes_meanwhile(name, is_cold, monkeypatch):
    def read(changes):
        cluster = just_written(is_cold=is_cold)
        node = cluster.node
        assert not node.send(b"reader", after_a_scan(READS[name]))
        with monkeypatch.context() as patch:
            patch.setattr(node.region._scheduler, "turn", lambda *_, **__: False)
            for change in changes:
                cluster.call(change)
        while not (responses := node.turn()):
            node.now_ms += 1
        ((_, response),) = responses
        return response.values

    assert read(CHANGES) == read([])


RANGES_MAX, KEYS_MAX, VALUE_BYTES_MAX = 5, 100, 512 * 1024
"""The size of a transaction that docs/guarantees.md promises to be atomic."""

RANGE_READS = {
    "count": lambda prefix: op.txn(then=[op.count(prefix)]),
    "page": lambda prefix: op.txn(then=[op.page(prefix, prefix + "~")]),
    "sort": lambda prefix: op.txn(then=[op.sort(prefix, by="value", reverse=True)]),
    "compare": lambda prefix: op.txn([op.value(start=prefix, end=prefix + "~") != "other"]),
}


@pytest.mark.parametrize("is_flushed", [False, True], ids=["memtable", "disk"])
@pytest.mark.parametrize("kind", RANGE_READS)
def test_a_transaction_of_the_promised_size_reads_a_lease_without_a_pause(kind, is_flushed):
    cluster = just_written(is_cold=False)
    prefixes = [f"range{number}/" for number in range(RANGES_MAX)]
    value = bytes(VALUE_BYTES_MAX // KEYS_MAX)
    for number in range(KEYS_MAX - 2):  # the other two are the lease and its key
        cluster.call(op.put(f"{prefixes[number % RANGES_MAX]}{number}", value))
    if is_flushed:
        cluster.flush()
    reads: list[Any] = [*map(RANGE_READS[kind], prefixes), op.time_to_live(LEASE)]
    request = ReadRequest(1, STALE, (encode(op.txn(then=reads).command),))

    ((_, response),) = cluster.node.send(b"reader", request)
    assert isinstance(response, ReadResponse) and not cluster.node.region.reads.paused
