"""Clients that reach the nodes through published ports, tunnels or a load balancer."""

import json
import socket
import threading
from contextlib import ExitStack
from io import BytesIO

import pytest
import zmq

from kvorum import AsyncClerk, Clerk, Cluster, ErrorCode, KvorumError, Unavailable, op
from kvorum.backup.create import Backup
from kvorum.backup.file import BackupReader
from kvorum.config import split_endpoint
from kvorum.messages.client import ErrorResponse, Hello
from kvorum.messages.client_codec import decode_request, encode
from tests.cluster.network.conftest import CLERK, KVORUM
from tests.support.relay import Relay
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

LOGIN = "root", "secret"


async def test_clerks_and_commands_need_only_the_published_ports(forwarded):
    cluster = forwarded(3)
    cluster.start()
    with Clerk(cluster.published, timeout=DEADLINE_S) as db:
        db.create_space("orders", sharded=True)
        db.admin.split_region("orders", "m")
        for node, region in enumerate(db.admin.regions("orders"), 1):
            db.admin.transfer_region(region.id, node)
        assert [member.client for member in db.admin.members()] == cluster.advertised
        assert db.admin.status(cluster.advertised[2], timeout=DEADLINE_S).node == 3
        db.admin.grant_permission("admin", "admin")
        db.admin.add_user(*LOGIN, roles=["admin"])
        db.admin.enable_auth()

    def run(program: str, *words: str):
        return cluster.run(program, *words, "--user", ":".join(LOGIN))

    run(KVORUM, "backup", "create", "backup.kvorum")
    assert run(CLERK, "endpoint", "health", "--cluster").count("is healthy") == 3
    assert "unreachable" not in run(CLERK, "endpoint", "status", "--cluster")

    async with (
        AsyncClerk(cluster.published, login=LOGIN, timeout=DEADLINE_S) as clerk,
        clerk.space("orders").watch() as events,
    ):
        await clerk.space("orders").put("z", "before")
        assert (await anext(events)).key == b"z"
        cluster.processes[1].kill()
        await clerk.space("orders").put("a", "after")
        assert (await anext(events)).key == b"a"


def test_commands_see_every_node_through_a_load_balancer(forwarded):
    cluster = forwarded(3)
    cluster.start()
    with ExitStack() as stack:
        for advertised, published in zip(cluster.advertised, cluster.published, strict=True):
            stack.enter_context(Relay(published, int(split_endpoint(advertised)[1])))
        balancer = stack.enter_context(Relay(cluster.published))
        status = cluster.run(KVORUM, "status", "--json", endpoints=[balancer.endpoint])

    shown = {node["client"]: node["pid"] for node in json.loads(status)["nodes"]}
    pids = [process.pid for process in cluster.processes.values()]
    assert shown == dict(zip(cluster.advertised, pids, strict=True))


def test_the_statuses_list_each_node_once(forwarded):
    cluster = forwarded(1)
    cluster.start()
    with Clerk(cluster.published, timeout=DEADLINE_S) as db:
        db.admin.members()
        assert list(db.admin.statuses(timeout=DEADLINE_S)) == cluster.published


def test_a_busy_clerk_notices_an_advertised_address_that_never_answers(forwarded):
    """Replies on another connection keep its poll from ever timing out."""
    cluster = forwarded(1)
    cluster.start()
    (advertised,), (published,) = cluster.advertised, cluster.published
    is_done = threading.Event()

    def keep_busy() -> None:
        while not is_done.is_set():
            db.admin.members(published, timeout=DEADLINE_S)

    with (
        socket.create_server(("127.0.0.1", int(split_endpoint(advertised)[1]))),
        Clerk(f"localhost:{split_endpoint(published)[1]}", timeout=DEADLINE_S) as db,
    ):
        busy = threading.Thread(target=keep_busy)
        busy.start()
        try:
            assert db.admin.status(advertised, timeout=DEADLINE_S).node == 1
        finally:
            is_done.set()
            busy.join()


def test_the_error_names_a_leader_whose_endpoint_is_not_listed(forwarded):
    cluster = forwarded(3)
    cluster.start()

    def error_at_a_follower() -> KvorumError | None:
        for endpoint in cluster.published:
            with Clerk(endpoint, timeout=1) as db:
                try:
                    db.put("key", "value")
                except KvorumError as error:
                    if "the leader" in error.message:
                        return error
        return None

    error = until(error_at_a_follower)

    assert isinstance(error, Unavailable) and error.code is ErrorCode.UNAVAILABLE
    advice = "is not reachable from here: if it is running, list every node's endpoint"
    assert any(f"the leader, {each}, {advice}" in error.message for each in cluster.advertised)


def test_a_tunnel_does_not_lead_into_a_local_cluster_with_the_same_ports(forwarded):
    with Cluster(1) as local, local.clerk(DEADLINE_S) as local_db, ExitStack() as stack:
        remote = forwarded(1, base=int(split_endpoint(local.endpoints[0])[1]) - 1)
        remote.start()
        local_db.put("key", "local")
        local_id = local_db.admin.status("node1", timeout=DEADLINE_S).cluster_id
        with Relay(remote.published[0]) as tunnel:
            db = stack.enter_context(Clerk(tunnel.endpoint, timeout=DEADLINE_S))
            db.put("key", "remote")
            remote.run(KVORUM, "backup", "create", "backup.kvorum", endpoints=[tunnel.endpoint])
            status = remote.run(CLERK, "endpoint", "status", "--cluster", "--json")
            assert db.admin.status(remote.advertised[0], timeout=DEADLINE_S).cluster_id != local_id
        with pytest.raises(Unavailable, match="it may belong to another cluster"):
            db.get("key", timeout=3)

        assert local_db.get("key") == b"local"
    assert json.loads(status)["nodes"][0]["pid"] == remote.processes[1].pid
    with (remote.directory / "backup.kvorum").open("rb") as file:
        blocks = BackupReader(file).entries_in(b"", b"key", b"kez")
        assert [entry.value for block in blocks for entry in block] == [b"remote"]


def test_a_backup_survives_the_loss_of_the_only_given_node():
    with Cluster(3) as cluster, Clerk(cluster.endpoints[0], timeout=DEADLINE_S) as db:
        db.put("key", "value")
        backup = Backup(db)
        cluster.kill("node1")
        assert backup.write(BytesIO(), lambda _: None).keys == 1


def test_a_local_node_of_another_version_gets_only_hellos_and_fails_no_call(forwarded):
    remote = forwarded(1)
    remote.start()
    received: set[type] = set()

    def refuse_requests_until_done() -> bool:
        if local.poll(10):
            client, frame = local.recv_multipart()
            received.add(type(decode_request(frame)))
            local.send_multipart([client, encode(ErrorResponse(0, 0, ErrorCode.BAD_VERSION, ""))])
        return bool(received) and write.done()

    with (
        zmq.Context() as context,
        context.socket(zmq.ROUTER) as local,
        Clerk(remote.published, timeout=DEADLINE_S) as db,
    ):
        local.setsockopt(zmq.LINGER, 0)
        local.bind(f"tcp://{remote.advertised[0]}")
        write = db.submit(op.put("key", "value"))
        until(refuse_requests_until_done)
        assert write.result() > 0

    assert received == {Hello}
