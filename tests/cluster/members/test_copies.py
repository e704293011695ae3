"""A node starts at a new address only if it has moved there, and is not a copy."""

import shutil
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from select import select

import pytest

from kvorum.actors.node.moved import LEADER_WAIT_S
from tests.cluster.harness.deployment import COMMAND_S, Deployment
from tests.support.ports import reserve_base_port
from tests.support.waiting import stays, until

pytestmark = pytest.mark.exhaustive


@pytest.fixture
def site(tmp_path) -> Iterator[Deployment]:
    with closing(Deployment(tmp_path)) as site:
        yield site


def move(site: Deployment, node: int, slot: int) -> None:
    """Do what `member move` does, without waiting for the node, and update the config."""
    base = site.base_port
    with site.clerk() as clerk:
        peer = f"{site.host(node)}:{base + 100 + slot}"
        clerk.admin.set_member(node, f"node{node}", site.endpoint(slot), peer, force=True)
    configure_slot(site, node, slot)


def configure_slot(site: Deployment, node: int, slot: int) -> None:
    """Give a node the ports of the node with the number `slot`, in the config."""
    base = site.base_port
    file = site.directory / "config.yaml"
    for first in (base, base + 100):
        file.write_text(file.read_text().replace(str(first + node), str(first + slot)))


def replace_with_copy(site: Deployment, node: int) -> None:
    """On loopback, a node in its original directory would start at any address."""
    directory = site.directory / f"data/node{node}"
    original = directory.rename(site.directory / "original")
    shutil.copytree(original, directory)


@pytest.mark.parametrize("has_base_port", [pytest.param(False, marks=pytest.mark.slow), True])
def test_a_copy_with_new_addresses_contacts_nobody(site, tmp_path_factory, has_base_port):
    site.up(1)
    site.run("member", "add", "node2")
    site.run("down")
    with ExitStack() as stack:
        copy = stack.enter_context(closing(Deployment(tmp_path_factory.mktemp("copy"))))
        shutil.copytree(site.directory / "data", copy.directory / "data")
        copy.configure(1, 2)
        ports = [site.base_port + offset for offset in (1, 2, 101, 102)]
        original = [stack.enter_context(socket.create_server(("127.0.0.1", n))) for n in ports]
        options = ["--base-port", str(copy.base_port)] if has_base_port else []

        refusal = copy.run("up", "--detach", *options, code=2)
        copy.run("status", code=1)

        assert select(original, [], [], 0)[0] == []
    for remedy in ("member move", "moved_from", "bootstrap --from"):
        assert remedy in refusal


def test_a_local_cluster_with_an_added_member_moves_however_its_ports_are_chosen(site):
    site.up(1)
    site.run("member", "add", "node2")
    for options in ([], ["--base-port", str(reserve_base_port(2))], []):
        site.base_port = reserve_base_port(2)
        site.configure(1)
        site.run("down")
        site.run("up", "--detach", *options)
        site.wait_for_voters(2)


def test_a_node_finds_its_move_in_its_own_log(site):
    site.up(1)
    site.run("down")
    with site.unsupervised(["node1"]):
        move(site, 1, 5)
    replace_with_copy(site, 1)
    site.run("up", "--detach")


def test_a_node_that_missed_its_move_waits_for_the_leader_and_says_why(site, capfd):
    site.up(3)
    record = site.directory / "data/node3/address"
    until(record.exists)
    site.run("down")
    with site.unsupervised(["node1", "node2"]):
        move(site, 3, 5)
    replace_with_copy(site, 3)

    with site.unsupervised(["node3"]):
        until(lambda: "until a leader calls" in capfd.readouterr().err, COMMAND_S)
        stays(lambda: site.endpoint(3) in record.read_text(), LEADER_WAIT_S + 1)
        with site.unsupervised(["node1", "node2"]):
            until(lambda: site.endpoint(5) in record.read_text(), COMMAND_S)


@pytest.mark.slow
def test_a_move_back_to_the_configured_address_refuses_taken_ports(site):
    def check_refusals() -> None:
        for port in (site.base_port + 3, site.base_port + 103):
            with socket.create_server(("127.0.0.1", port)):
                assert f"port {port} is in use" in site.run(*move_back, code=2)

    move_back = "member", "move", "node3", site.endpoint(3)
    site.up(3)
    site.run("member", "move", "node3", site.endpoint(4))
    check_refusals()
    site.run("node", "stop", "node3")
    check_refusals()
    site.run("node", "start", "node3")
    site.run(*move_back)
    site.run(*move_back)  # the ports are now the node's own


def test_a_waiting_node_starts_once_its_move_is_recorded(site, capfd):
    site.up(3)
    site.run("member", "move", "node3", site.endpoint(4))
    site.run("down")
    replace_with_copy(site, 3)
    configure_slot(site, 3, 5)

    with site.unsupervised(["node1", "node2", "node3"]):
        until(lambda: "until a leader calls" in capfd.readouterr().err, COMMAND_S)
        with site.clerk() as clerk:
            clerk.get("any key")  # waits until the other two nodes have elected a leader
        with socket.create_server(("127.0.0.1", site.base_port + 5)):  # it has only its peer port
            assert "is in use" in site.run("member", "move", "node3", site.endpoint(5), code=2)
        site.run("member", "move", "node3", site.endpoint(5))
