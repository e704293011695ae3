"""Locks and elections that the server waits for are those of etcd."""

from google.protobuf.message import Message

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.protobuf import v3electionpb_pb2 as election
from kvorum.gateways.etcd.protobuf import v3lockpb_pb2 as lock
from tests.cluster.harness.cluster import until
from tests.etcd.same_answers.client import Call, EtcdConnection, shifted, told
from tests.etcd.same_answers.plays import EVERYTHING, assert_same, begin

SEVEN = election.LeaderKey(name=b"boss", key=b"boss/7", rev=4, lease=7)
EIGHT = election.LeaderKey(name=b"boss", key=b"boss/8", rev=7, lease=8)

PROCLAIMED = 5

PLAY: list[tuple[str, Message]] = [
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
    ("Election/Leader", election.LeaderRequest(name=b"boss")),
    ("Election/Resign", election.ResignRequest(leader=SEVEN)),
    ("Election/Resign", election.ResignRequest(leader=SEVEN)),
    ("Election/Leader", election.LeaderRequest(name=b"boss")),
    ("KV/Range", EVERYTHING),
]


def said(connection: EtcdConnection) -> list[str]:
    """All answers, and what three clients hear that wait for each other."""
    base = begin(connection)
    answers = []
    for name, request in PLAY:
        answer = told(connection.ask(name, shifted(request, base)), base)
        answers.append(f"{name} {request} -> {answer}")
    observing = connection.begin("Election/Observe")
    observing.send(election.LeaderRequest(name=b"next"))
    first = _campaign(connection, 7)
    assert first.until(lambda: first.ended and observing.messages)
    for _ in range(PROCLAIMED):  # all at once: the observer hears of each one
        call = connection.begin("Election/Proclaim")
        call.send(election.ProclaimRequest(leader=first.messages[0].leader, value=b"news"))
        connection.finish(call)
    assert observing.until(lambda: len(observing.messages) == 1 + PROCLAIMED)
    second = _campaign(connection, 8)
    waiting = pb.RangeRequest(key=b"next/8")
    until(lambda: connection.ask("KV/Range", waiting).kvs, what="the second one waits")
    assert not second.until(lambda: second.ended, 0.2)
    connection.ask("KV/DeleteRange", pb.DeleteRangeRequest(key=b"next/7"))
    assert second.until(lambda: second.ended)
    assert observing.until(lambda: len(observing.messages) == 2 + PROCLAIMED)
    return [*answers, *(str(told(answer.kv, base)) for answer in observing.messages)]


def _campaign(connection: EtcdConnection, lease: int) -> Call:
    call = connection.begin("Election/Campaign")
    call.send(election.CampaignRequest(name=b"next", lease=lease, value=b"%d" % lease))
    connection.finish(call)
    return call


def test_clients_wait_as_with_etcd(pair):
    """The first one has it, and the next one when that leaves."""
    assert_same(said(pair.kvorum), said(pair.etcd))
