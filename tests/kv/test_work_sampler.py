"""Sampling a node's work, by itself and in a server."""

from collections import Counter
from random import Random
from typing import Any

import pytest

from kvorum.kv import work_sampler
from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.commands import encode
from kvorum.kv.containment import Containment
from kvorum.kv.region.shared import SLICE_STEPS
from kvorum.kv.work_sampler import PERIOD_S, WorkSampler
from kvorum.messages.client import NAME_BYTES_MAX, SAMPLED_KEY_BYTES_MAX, Introduction
from kvorum.messages.local import Committed
from kvorum.messages.peer import SYSTEM_REGION
from kvorum.messages.workload import work_rows
from tests.kv.conftest import FOLLOWER, LAYOUT, Node
from tests.kv.direct import SLICED_LIMITS, DirectCluster

GET = [encode(op.get("k").command)]


@pytest.fixture
def sampler():
    sampler = WorkSampler(lambda _: None, lambda: 0, Containment())
    sampler.begin_second(0)
    return sampler


def test_a_few_samples_estimate_the_calls_of_small_and_large_requests(sampler):
    steps = {b"small": 1, b"large": 1_000}
    for client in steps:
        sampler.on_introduction(client, Introduction(0, client, 1))
    sent, random = Counter[bytes](), Random(1)
    for second in range(1, PERIOD_S):
        for client in random.choices(list(steps), weights=[30, 1], k=20_000):
            sampler.add(client, GET, steps[client], 1, 0)
            sent[client] += 1
        sampler.begin_second(1_000 * second)

    samples = sampler.report(0, 1_000 * PERIOD_S).samples

    assert len(samples) < 2_000
    for client, calls in sent.items():
        estimate = sum(sample.calls for sample in samples if sample.program == client)
        assert estimate == pytest.approx(calls, rel=0.15)


def test_old_samples_and_the_names_of_silent_connections_are_forgotten(sampler, monkeypatch):
    monkeypatch.setattr(work_sampler, "NAMES_MAX", 2)
    sampler.add(b"old", GET, 1, 1, 0)
    for second in range(1, PERIOD_S + 1):
        sampler.begin_second(1_000 * second)
    for client in b"a", b"b", b"a", b"c":
        sampler.on_introduction(client, Introduction(0, client, 1))

    for client in b"a", b"b", b"c":
        sampler.add(client, GET, 1, 1, 0)

    assert [sample.program for sample in sampler.report(0, 5_000).samples] == [b"a", b"", b"c"]


def test_a_sample_has_a_bounded_size(sampler):
    sampler.on_introduction(b"client", Introduction(0, bytes(100_000), 1))

    sampler.add(b"client", [encode(op.get(bytes(1_000)).command)], 1, 1, 0)

    (sample,) = sampler.report(0, 0).samples
    assert (len(sample.program), len(sample.key)) == (NAME_BYTES_MAX, SAMPLED_KEY_BYTES_MAX)


def test_every_kind_of_request_is_counted_once():
    cluster = DirectCluster(SLICED_LIMITS._replace(slice_steps=SLICE_STEPS), LAYOUT)
    cluster.call(op.create_space("shop"))
    watch = cluster.watch(read_changes("carts/"))
    lease = cluster.call(op.grant(60))
    requests: list[op.Request[Any]] = [
        op.in_space("shop", op.put("orders:1", "a")),
        op.put("carts/1", "a", lease=lease),
        op.txn(then=[op.delete("stock/1"), op.delete("stock/2")]),
        op.get("carts/1"),
        op.page("carts/"),
    ]
    for request in requests:
        cluster.call(request)
    cluster.next_revision(watch)
    follower = Node(FOLLOWER)
    follower.server.on_raft(Committed(SYSTEM_REGION, 1, tuple(cluster.log)))
    follower.turn()

    workload = cluster.node.server.work.report(0, cluster.node.now_ms)._replace(duration_ms=1_000)
    calls = {(row.operation, row.space, row.keys): row.calls_per_s for row in work_rows([workload])}
    assert calls == {
        ("create_space", "", "*"): 1,
        ("grant", "", "*"): 1,
        ("put", "shop", "orders:"): 1,
        ("put", "", "carts/"): 1,
        ("txn", "", "stock/"): 1,
        ("get", "", "carts/"): 1,
        ("scan", "", "carts/"): 1,
        ("watch", "", "carts/"): 1,
    }
    assert follower.machine.revision == cluster.node.machine.revision
    assert follower.server.work.report(0, follower.now_ms).samples == ()
