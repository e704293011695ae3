"""Compares the Lock and Election services with etcd's."""

import pytest
from google.protobuf.message import Message

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.protobuf import v3electionpb_pb2 as election
from kvorum.gateways.etcd.protobuf import v3lockpb_pb2 as lock
from tests.etcd.differential.client import Call, EtcdConnection, normalize, shifted
from tests.etcd.differential.scenarios import EVERYTHING, assert_same, reset
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SEVEN = election.LeaderKey(name=b"boss", key=b"boss/7", rev=4, lease=7)
EIGHT = election.LeaderKey(name=b"boss", key=b"boss/8", rev=7, lease=8)

PROCLAIMED = 5

SCENARIO: list[tuple[str, Message]] = [
    ("Lock/Lock", lock.LockRequest(name=b"door", lease=7)),
    ("Lock/Lock", lock.LockRequest(name=b"door", lease=7)),
    ("KV/Range", EVERYTHING),
    ("Lock/Unlock", lock.UnlockRequest(key=b"door/7")),
    ("Lock/Unlock", lock.UnlockRequest(key=b"door/7")),
    ("Lock/Lock", lock.LockRequest(name=b"door", lease=8)),
    ("Election/Leader", election.LeaderRequest(name=b"boss")),
    ("Election/Campaign", election.CampaignRequest(name=b"boss", lease=7, value=b"a")),
    ("Election/Campaign", election.CampaignRequest(name=b"boss", lease=7, value=b"a")),
    ("Election/Leader", election.LeaderRequest(name=b"boss")),
    ("Election/Proclaim", election.ProclaimRequest(leader=SEVEN, value=b"c")),
    ("Election/Proclaim", election.ProclaimRequest(leader=EIGHT, value=b"d")),
    ("Election/Proclaim", election.ProclaimRequest(value=b"d")),
    ("Election/Resign", election.ResignRequest()),
    ("Election/Proclaim", election.ProclaimRequest(leader=election.LeaderKey(name=b"boss"))),
    ("Election/Resign", election.ResignRequest(leader=election.LeaderKey(name=b"boss"))),
    ("Election/Leader", election.LeaderRequest(name=b"boss")),
    ("Election/Resign", election.ResignRequest(leader=SEVEN)),
    ("Election/Resign", election.ResignRequest(leader=SEVEN)),
    ("Election/Leader", election.LeaderRequest(name=b"boss")),
    ("KV/Range", EVERYTHING),
]


def transcript(connection: EtcdConnection) -> list[str]:
    """Return the scenario's responses, then what an observer sees while two candidates compete."""
    base = reset(connection)
    responses = []
    for name, request in SCENARIO:
        response = normalize(connection.unary(name, shifted(request, base)), base)
        responses.append(f"{name} {request} -> {response}")
    observing = connection.begin("Election/Observe")
    observing.send(election.LeaderRequest(name=b"next"))
    connection.finish(observing)
    first = _campaign(connection, 7)
    assert first.until(lambda: first.status and observing.messages)
    for _ in range(PROCLAIMED):  # concurrently; the observer must see each one
        call = connection.begin("Election/Proclaim")
        call.send(election.ProclaimRequest(leader=first.messages[0].leader, value=b"news"))
        connection.finish(call)
    assert observing.until(lambda: len(observing.messages) == 1 + PROCLAIMED)
    second = _campaign(connection, 8)
    waiting = pb.RangeRequest(key=b"next/8")
    until(lambda: connection.unary("KV/Range", waiting).kvs, what="the second candidate has joined")
    assert not second.until(lambda: second.status, 0.2)
    connection.unary("KV/DeleteRange", pb.DeleteRangeRequest(key=b"next/7"))
    assert second.until(lambda: second.status)
    assert observing.until(lambda: len(observing.messages) == 2 + PROCLAIMED)
    return [*responses, *(str(normalize(response.kv, base)) for response in observing.messages)]


def _campaign(connection: EtcdConnection, lease: int) -> Call:
    call = connection.begin("Election/Campaign")
    call.send(election.CampaignRequest(name=b"next", lease=lease, value=b"%d" % lease))
    connection.finish(call)
    return call


def test_locks_and_elections_match_etcd(pair):
    assert_same(transcript(pair.kvorum), transcript(pair.etcd))
