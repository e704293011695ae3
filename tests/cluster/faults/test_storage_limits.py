"""Nodes on unusual machines, and one whose own copy keeps it from applying an entry.

Run as a program, this module starts a node whose circumstances the file `circumstance` names.
"""

import resource
import subprocess
import sys
from pathlib import Path
from unittest.mock import patch

import pytest

from kvorum import Clerk
from kvorum.config import load
from kvorum.kv.commands.increment import Increment
from kvorum.storage import lmdb_file
from kvorum.storage.address_space import divide
from tests.cluster.harness import one_node
from tests.cluster.harness.cluster import Cluster
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

MODULE = "tests.cluster.faults.test_storage_limits"
ADDRESS_SPACE_BYTES = 3_000_000 * 1_024


def start_with(cluster: Cluster, circumstance: str, *ids: int) -> None:
    (cluster.directory / "circumstance").write_text(circumstance)
    cluster.module = MODULE
    cluster.start(*ids)


def output_of(cluster: Cluster, command: str) -> str:
    options = ["--config", str(cluster.config_file(1)), "--data", str(cluster.directory)]
    program = [sys.executable, "-m", "kvorum.launcher", command, *options]
    result = subprocess.run(program, capture_output=True, text=True, check=False)
    return " ".join((result.stdout + result.stderr).split())


@pytest.mark.exhaustive
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit")
def test_a_region_that_exceeds_the_address_space_waits_while_the_others_serve(make_cluster):
    cluster = make_cluster(1, start=False, history_ms=1_000)
    start_with(cluster, "limited")
    names = [f"space{number}" for number in range(1, divide(ADDRESS_SPACE_BYTES).regions_max)]
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        for name in names:
            clerk.create_space(name, sharded=True, replicas=1)
            clerk.space(name).put("key", name)

        clerk.create_space("excess", sharded=True, replicas=1)
        assert cluster.has_logged(1, "address space full")
        cluster.restart(1)

        assert [clerk.space(name).get("key") for name in names] == [*map(str.encode, names)]
        assert "ulimit -v" in output_of(cluster, "doctor")
        clerk.drop_space(names[0])
        clerk.space("excess").put("key", "fits now")


def test_a_node_says_that_it_does_not_know_the_layout_of_its_files(make_cluster):
    cluster = make_cluster(1, start=False)
    start_with(cluster, "other engine")
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.put("key", "value")
        cluster.restart(1)
        assert clerk.get("key") == b"value"

    assert cluster.has_logged(1, "unknown file layout")
    assert "format of LMDB 0.9" in output_of(cluster, "doctor")


@pytest.mark.nodes_may_fail
@pytest.mark.parametrize("space", [pytest.param("", marks=pytest.mark.exhaustive), "sharded"])
def test_nobody_is_advised_to_discard_an_entry_that_a_majority_has_applied(make_cluster, space):
    cluster = make_cluster(3, start=False)
    cluster.start(1, 2)
    start_with(cluster, "cannot increment", 3)
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        if space:
            clerk.create_space(space, sharded=True)
        clerk.space(space).increment("count")
    assert cluster.nodes[3].wait() == 1

    def advice() -> str:
        status = output_of(cluster, "status")
        return status if "member rebuild" in status else ""

    for text in (until(advice), output_of(cluster, "doctor")):
        assert "member rebuild" in text
        assert "--discard-from" not in text


def run_node(name: str, config: Path, data: Path) -> int:
    match (data / "circumstance").read_text():
        case "limited":
            resource.setrlimit(resource.RLIMIT_AS, (ADDRESS_SPACE_BYTES, ADDRESS_SPACE_BYTES))
        case "other engine":
            lmdb_file.ENGINE = 1
        case "cannot increment":
            patch.object(Increment, "apply", side_effect=ZeroDivisionError).start()
    return one_node.run(load(config), name, data)


if __name__ == "__main__":
    node_name, config_file, directory = sys.argv[1:]
    sys.exit(run_node(node_name, Path(config_file), Path(directory)))
