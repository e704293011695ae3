"""Nodes behind a port mapping, and DNS names that are slow, move, or have only IPv6 addresses."""

import json
import os
import subprocess

import pytest

from kvorum.net.keys import FILE, make_key
from tests.cluster.harness.containers import (
    GATEWAY,
    GROUP,
    TIMEOUT_S,
    USER,
    Container,
    Mount,
    Network,
    get,
    wait_for,
)
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

WRITER = """
import sys, kvorum
with kvorum.Clerk("/var/lib/kvorum/config.yaml", timeout=float(sys.argv[1])) as clerk:
    while sys.stdin.readline():
        for _ in range(20):
            count = clerk.increment("count")
        print(count, flush=True)
"""
"""A long-lived client that increments a counter 20 times for each line of input."""

FETCH = """
import sys, urllib.request
print(urllib.request.urlopen(sys.argv[1], *map(str.encode, sys.argv[2:])).read().decode())
"""


def containers(network: Network, count: int, environment: dict[str, str]) -> list[Container]:
    """Create containers that share a data directory with a cluster key."""
    data = network.volume("data")
    make_key(data)
    os.chown(data / FILE, USER, GROUP)
    mounts = [Mount(data, "/var/lib/kvorum")]
    return [Container(network, 2 + number, mounts, environment) for number in range(count)]


def test_nodes_work_behind_a_port_mapping(network):
    inside = {"client": 5001, "peer": 5002, "web": 5003, "etcd": 5004}
    nodes = [
        {"name": f"n{n}", "id": n, "host": GATEWAY, "client_port": 7100 + n, "peer_port": 7200 + n}
        for n in (1, 2)
    ]
    environment = {f"KVORUM_HOST_LISTEN_{key.upper()}_PORT": str(inside[key]) for key in inside}
    environment |= {
        "KVORUM_NODES": json.dumps(nodes),
        "KVORUM_ETCD_PORT": "7401",
        "KVORUM_ETCD_NODE_PORTS": "{n2: 7402}",
    }
    machines = containers(network, 2, environment)
    for n, machine in enumerate(machines, 1):
        machine.spawn("kvorum", "node", "run", f"n{n}")
        # The probes must work even if the NAT does not route a node's traffic back to it.
        wait_for(machine.address, inside["web"], "/livez")
        for base, port in zip((7100, 7200, 7300, 7400), inside.values(), strict=True):
            network.forward((GATEWAY, base + n), (machine.address, port))
    machines[0].run("kvorum", "bootstrap")

    for n in (1, 2):
        wait_for(GATEWAY, 7300 + n, "/readyz")
        wait_for(GATEWAY, 7400 + n, "/v3/kv/put", '{"key": "YQ=="}')
    members = json.loads(get(GATEWAY, 7401, "/v3/cluster/member/list", "{}")[1])["members"]
    urls = sorted(url for member in members for url in member["clientURLs"])
    assert urls == [f"http://{GATEWAY}:7401", f"http://{GATEWAY}:7402"]
    # The command finds the node's data, although the advertised address is not this machine's.
    assert "lose the quorum" in machines[0].run("kvorum", "member", "rebuild", "n1", code=2)


def test_nodes_and_clients_survive_stale_or_slow_lookups_and_follow_new_addresses(network):
    names = ["n1", "n2", "n3"]
    nodes = [
        {"name": name, "id": n, "host": f"{name}.test", "client_port": 7101, "peer_port": 7201}
        for n, name in enumerate(names, 1)
    ]
    config = network.volume("data") / "config.yaml"
    config.write_text(json.dumps({"nodes": nodes}))
    config.chmod(0o644)
    *machines, client = containers(network, 4, {"KVORUM_CONFIG": "/var/lib/kvorum/config.yaml"})
    records, processes = network.dns.records, []
    for name, machine in zip(names, machines, strict=True):
        records[f"{name}.test"] = machine.address
        processes.append(machine.spawn("kvorum", "node", "run", name))
    client.run("kvorum", "bootstrap")
    pipe = subprocess.PIPE
    writer = client.spawn("python", "-c", WRITER, str(TIMEOUT_S), stdin=pipe, stdout=pipe)

    def write() -> int:
        assert writer.stdin and writer.stdout
        print(file=writer.stdin, flush=True)
        return int(writer.stdout.readline())

    assert write() == 20
    wait_for(machines[2].address, 7301, "/readyz")

    # An outdated cache gives addresses where nobody answers, for longer than any grace period.
    current, lookups = dict(records), network.dns.answers
    records |= dict.fromkeys(records, "10.78.0.99")
    lookups.clear()
    until(lambda: write() and lookups[machines[0].address, "n2.test"] >= 6, TIMEOUT_S)
    records |= current
    count = write()

    # These lookups block for longer than the client's timeout, so a stall would fail the writes.
    records["n3.test"] = None
    processes[2].kill()
    survivors = {each.address for each in machines[:2]}
    until(lambda: survivors <= network.dns.waiting(), TIMEOUT_S, "both are looking up n3")
    assert write() == count + 20

    # Each name now leads to a node that accepts the cluster's keys, but is the wrong one.
    first, second = machines[0].address, machines[1].address
    machines[0].move_to(second)
    machines[1].move_to(first)
    records |= {"n1.test": second, "n2.test": first}
    assert write() == count + 40


def test_every_port_works_on_a_name_with_only_an_ipv6_address(network):
    network.dns.records["six.test"] = "::1"
    nodes = [
        {"name": f"n{n}", "id": n, "host": host, "client_port": 7100 + n, "peer_port": 7200 + n}
        for n, host in enumerate(["six.test", "::1"], 1)
    ]
    environment = {
        "KVORUM_NODES": json.dumps(nodes),
        "KVORUM_HOST_LISTEN_ADDRESS": "null",
        "KVORUM_SECURITY_CLIENT_ENCRYPTION": "always",
        "KVORUM_ETCD_PORT": "7401",
    }
    (machine,) = containers(network, 1, environment)
    for node in ("n1", "n2"):
        machine.spawn("kvorum", "node", "run", node)
    machine.run("kvorum", "bootstrap")

    def fetch(*request: str) -> str:
        return machine.run("python", "-c", FETCH, *request)

    assert "revision" in fetch("http://six.test:7401/v3/kv/put", '{"key": "YQ=="}')
    assert "http://[::1]:7402" in fetch("http://[::1]:7402/v3/cluster/member/list", "{}")
    assert "<title>" in fetch("http://[::1]:7302/")
