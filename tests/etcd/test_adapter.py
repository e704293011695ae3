"""The adapter through which etcd's own tests start the members of a Kvorum cluster."""

import subprocess
from contextlib import ExitStack, closing

import pytest

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from tests.etcd.compat import adapter
from tests.etcd.differential.client import EtcdConnection
from tests.support.ports import reserve_base_port
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

READY = "ready to serve client requests"


def test_members_form_a_cluster_join_it_restart_and_are_replaced(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    adapter.install(tmp_path / "etcd")
    base = reserve_base_port(3)
    numbers = {"b": 1, "c": 2, "a": 3}  # the one that joins would come first in a new cluster
    clients = {name: f"http://127.0.0.1:{base + number}" for name, number in numbers.items()}
    peers = {name: f"http://127.0.0.1:{base + 100 + number}" for name, number in numbers.items()}

    def start(name, members, state, directory=""):
        command = [tmp_path / "etcd", f"--name={name}", f"--data-dir={directory or name}"]
        command += [f"--listen-client-urls={clients[name]}", f"--listen-peer-urls={peers[name]}"]
        command += [f"--initial-cluster={','.join(f'{each}={peers[each]}' for each in members)}"]
        command += [f"--initial-cluster-state={state}", "--peer-auto-tls"]
        process = subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True)
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    def ready(process):
        assert READY in process.stdout.readline()
        return process

    def call(name, method, request):
        with closing(EtcdConnection(clients[name].removeprefix("http://"))) as connection:
            return connection.unary(method, request)

    def listed(name):
        members = call(name, "Cluster/MemberList", pb.MemberListRequest()).members
        return {each.name: (*each.clientURLs, each.isLearner) for each in members}

    def add(*, learner):
        request = pb.MemberAddRequest(peerURLs=[peers["a"]], isLearner=learner)
        return call("b", "Cluster/MemberAdd", request).member.ID

    def read_at(name):
        response = call(name, "KV/Range", pb.RangeRequest(key=b"key"))
        return response.header.member_id, response.kvs[0].value

    voters = {name: (url, False) for name, url in clients.items()}
    with ExitStack() as stack:
        for process in [start(name, "bc", "new") for name in "bc"]:
            ready(process)
        call("c", "KV/Put", pb.PutRequest(key=b"key", value=b"value"))

        first = add(learner=True)
        process = ready(start("a", "abc", "existing"))
        until(lambda: listed("c") == voters | {"a": (clients["a"], True)})
        promote = pb.MemberPromoteRequest(ID=first)
        until(lambda: call("b", "Cluster/MemberPromote", promote) and listed("b") == voters)

        process.kill()
        process.wait()
        process = ready(start("a", "abc", "existing"))
        assert read_at("a") == (first, b"value")

        removed = call("b", "Cluster/MemberRemove", pb.MemberRemoveRequest(ID=first))
        assert len(removed.members) == 2
        process.terminate()
        process.wait()
        second = add(learner=False)
        ready(start("a", "abc", "existing", directory="replacement"))
        assert read_at("a") == (second, b"value")
        until(lambda: listed("c") == voters)
