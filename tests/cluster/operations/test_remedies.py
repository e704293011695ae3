"""Mistakes that look like lost data get advice that is safe, and that works if it is followed."""

import json
import shutil
from collections.abc import Iterator
from contextlib import closing

import pytest

from kvorum import Clerk
from tests.cluster.harness.deployment import COMMAND_S, Deployment
from tests.support.ports import reserve_base_port
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

NAMES = ("node1", "node2", "node3")


@pytest.fixture
def site(tmp_path) -> Iterator[Deployment]:
    with closing(Deployment(tmp_path)) as site:
        yield site


def diagnosis(site: Deployment) -> str:
    return site.run("doctor", "--json", code=1)


def addresses(site: Deployment) -> list[str]:
    members = json.loads(site.run("member", "list", "--json"))["members"]
    return [member["client"] for member in members if member["alive"]]


@pytest.mark.slow
def test_a_lost_key_is_not_replaced_but_the_data_can_be_recovered(site):
    site.up(1, security={"client_encryption": "always"})
    with Clerk(site.directory / "config.yaml") as clerk:
        clerk.put("a", "kept")
    site.run("down")
    (site.directory / "data/cluster.key").unlink()

    for command in ("up --detach", "key create", "key show"):
        advice = site.run(*command.split(), code=2)
        assert advice.index("another host") < advice.index("kvorum recover")
        assert "key create" not in advice
    site.run("recover", "node1", "--yes")

    site.up(1, data_directory="data-recovered")
    with site.clerk() as clerk:
        assert clerk.get("a") == b"kept"


@pytest.mark.exhaustive
def test_a_cluster_keeps_its_leases_when_every_address_changes(site):
    site.up(1)
    for name in NAMES[1:]:
        site.run("member", "add", name)
    with site.clerk() as clerk:
        lease = clerk.grant(600)
        clerk.put("a", "leased", lease=lease)
    previous = dict(zip(NAMES, addresses(site), strict=True))
    site.run("down")
    site.base_port = reserve_base_port(5)

    site.up(3, moved_from=previous)

    until(lambda: addresses(site) == [site.endpoint(node) for node in (1, 2, 3)])
    assert "moved_from" in site.run("member", "move", "node2", previous["node2"], code=2)
    site.run("member", "move", "node2", site.endpoint(2))
    site.run("member", "move", "node3", site.endpoint(5))
    del previous["node2"]  # the entry and the address of node3 stay, and are outdated
    site.run("down")
    (site.directory / "data/members.json").unlink()
    site.up(3, moved_from=previous)
    until(lambda: addresses(site) == [site.endpoint(node) for node in (1, 2, 5)])
    with site.clerk() as clerk:
        assert clerk.get("a") == b"leased"
        clerk.revoke(lease)
        assert clerk.count() == 0


def test_a_renamed_node_does_not_start_empty(site):
    site.up(2)
    site.run("down")
    config = site.directory / "config.yaml"
    config.write_text(config.read_text().replace("node2", "second"))

    assert "change the name back to node2" in site.run("up", "--detach", code=2)
    assert not (site.directory / "data/second").exists()


def test_a_majority_of_empty_nodes_is_told_to_look_for_its_disks_before_recovering(site):
    site.up(3)
    site.run("down")
    for name in NAMES[1:]:
        (site.directory / "data" / name).rename(site.directory / name)

    with site.unsupervised(NAMES):
        until(lambda: "disks of node2, node3" in diagnosis(site), COMMAND_S)
        advice = diagnosis(site)
    assert advice.index("disks of") < advice.index("kvorum recover")
    assert "catching up" not in advice

    for name in NAMES[1:]:
        shutil.rmtree(site.directory / "data" / name)
        (site.directory / name).rename(site.directory / "data" / name)
    site.up(3)


def test_a_volume_that_is_mounted_after_a_resync_is_not_blamed_on_the_network(site):
    directory = site.directory / "data/node3"
    site.up(3)
    site.run("member", "rebuild", "node3")
    site.run("node", "stop", "node3")
    shutil.rmtree(directory)
    directory.with_suffix(".damaged").rename(directory)
    site.run("node", "start", "node3")

    until(lambda: "not mounted" in site.run("status", "--json"), COMMAND_S)
    advice = diagnosis(site)
    assert "member rebuild" in advice and "peer ports" not in advice

    assert "node3 is a voter" in site.run("member", "rebuild", "node3")


@pytest.mark.slow
def test_a_failed_log_rotation_stops_no_node(site):
    site.up(1, logging={"file_bytes_max": 4_096})
    log = site.directory / "data/node1.log"
    obstacle = log.with_suffix(".log.1")
    obstacle.mkdir()
    with log.open("a") as file:
        file.write("an event\n" * 1_000)

    until(lambda: "cannot rotate" in site.run("logs", "launcher"))
    site.run("status")
    obstacle.rmdir()
    until(lambda: log.stat().st_size < 4_096)
