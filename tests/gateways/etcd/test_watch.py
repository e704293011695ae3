"""Watches of etcd, over the simplest store there is."""

import asyncio
from typing import Any

import pytest

from kvorum.client.errors import Compacted, Unavailable
from kvorum.config import NodeAddress
from kvorum.gateways.etcd.calls import CallFailed, Context, StatusCode
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import (
    ResponseHeader,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
)
from kvorum.gateways.etcd.services.watch import ALL_WATCHES, WatchService
from kvorum.kv.client.op import compact
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Rejected
from kvorum.messages.client import WAIT
from kvorum.sim.invariants.model import Model
from tests.kv.requests import do, fill

PROGRESS = WatchRequest(progress_request=WatchProgressRequest())


class StoreClerk:
    """A clerk that answers at once, but for reads that wait: nobody wakes them."""

    login = ""

    def __init__(self, keys) -> None:
        self.keys = keys

    @property
    def revision(self):
        return self.keys.revision

    def call(self, request):
        future = asyncio.get_running_loop().create_future()
        if request.consistency != WAIT:
            try:
                told = self.keys.execute(encode(request.command))
                future.set_result(request.returns(told, self.keys.revision))
            except Rejected as rejected:
                error = Compacted("that revision is forgotten")
                error.limit = rejected.limit
                future.set_exception(error)
        return future

    submit = call

    def another(self):
        return self

    def close(self):
        pass


class AnyView:
    """A cluster that always has a leader."""

    def __init__(self) -> None:
        self.nodes: dict[int, NodeAddress] = {}

    def header(self, revision):
        return ResponseHeader(revision=revision)

    def unless_leaderless(self, messages, _):
        return messages


def create(**options: object) -> WatchRequest:
    """A watch of all keys."""
    request = WatchCreateRequest(key=b"\0", range_end=b"\0", **options)  # type: ignore[arg-type]
    return WatchRequest(create_request=request)


@pytest.fixture
def keys():
    """No key, at revision 1."""
    return Model()


@pytest.fixture
def told(keys):
    """Ask for watches, and do things in between; returns so many responses."""

    async def ask(steps, count):
        async def requests():
            for step in steps:
                if isinstance(step, WatchRequest):
                    yield step
                else:
                    step()
            await asyncio.Event().wait()

        clerk: Any = StoreClerk(keys)
        view: Any = AnyView()
        service = WatchService(clerk, view)
        responses = service.watch(requests(), Context({}, ""))
        async with asyncio.timeout(10):
            found = [await anext(responses) for _ in range(count)]
        await responses.aclose()
        return found

    return lambda steps, count: asyncio.run(ask(steps, count))


def test_progress_is_told_when_all_before_it_was_sent(keys, told):
    """A client takes what it has heard for everything up to that revision."""
    steps = [create(), lambda: fill(keys, {"a": "1", "b": "2"}), PROGRESS]

    created, events, progress = told(steps, 3)

    assert (created.created, created.header.revision) == (True, 1)
    assert [event.kv.mod_revision for event in events.events] == [2, 3]
    assert (progress.watch_id, progress.header.revision) == (ALL_WATCHES, 3)


def test_a_watch_that_missed_something_ends_before_progress_is_told(keys, told):
    """It can begin again at the revision that its end names."""
    fill(keys, {"a": "1", "b": "2", "c": "3"})
    do(keys, compact(3))

    created, end, progress = told([create(start_revision=2), PROGRESS], 3)

    assert (created.created, end.canceled, end.compact_revision) == (True, True, 4)
    assert progress.watch_id == ALL_WATCHES
    _, events, _ = told([create(start_revision=4), PROGRESS], 3)
    assert [event.kv.key for event in events.events] == [b"c"]


def test_a_long_response_is_split_if_its_client_allows_it(keys, told):
    """All parts but the last say that more follow."""
    fill(keys, dict.fromkeys("abc", "x" * 900000))

    whole = told([create(start_revision=1), PROGRESS], 2)[1]
    parts = told([create(start_revision=1, fragment=True), PROGRESS], 4)[1:]

    assert (len(whole.events), whole.fragment) == (3, False)
    assert [(len(part.events), part.fragment) for part in parts] == [
        (1, True),
        (1, True),
        (1, False),
    ]


def test_a_cancelled_watch_is_silent(keys, told):
    """And another one may have its id."""
    again = create(watch_id=7, prev_kv=True)
    cancel = WatchRequest(cancel_request=WatchCancelRequest(watch_id=7))
    steps = [again, again, cancel, again, lambda: fill(keys, {"a": "1"}), PROGRESS]

    _, refused, end, created, events, _ = told(steps, 6)

    assert (refused.watch_id, refused.canceled) == (ALL_WATCHES, True)
    assert (end.watch_id, end.canceled, created.watch_id, created.created) == (7, True, 7, True)
    assert len(events.events) == 1


def test_a_cluster_without_a_leader_cancels_no_watch(keys, told, monkeypatch):
    """The stream fails instead: a client resumes its watches then, but never a cancelled one."""

    def fail(*_: object):
        raise Unavailable("no leader answered in time")

    fill(keys, {"a": "1"})
    monkeypatch.setattr(keys, "transitions", fail)

    with pytest.raises(CallFailed) as failure:
        told([create(start_revision=1), PROGRESS], 2)
    assert failure.value.code == StatusCode.UNAVAILABLE
