"""Rolling upgrades, and downgrades onto data written by a newer version."""

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from kvorum.messages.payload import decode_payload
from kvorum.messages.peer import COMMAND, SYSTEM_REGION
from kvorum.net.keys import read_key
from kvorum.storage.directory import open_node
from kvorum.storage.identity import Identity
from kvorum.storage.log import LogStore
from kvorum.torture.history import read_history
from tests import ROOT
from tests.cluster.harness.clients import ACKNOWLEDGED, get, put
from tests.cluster.harness.cluster import ONE_NODE
from tests.cluster.upgrades.newer import NEWER
from tests.torture.command import torture

pytestmark = pytest.mark.exhaustive

NEWER_NODE = "tests.cluster.upgrades.newer_node"
REFUSED_CODE = 2


@pytest.fixture
def old_tree(request, tmp_path):
    """The source of the commit that `--upgrade-from` names, or else this checkout."""
    if not (commit := request.config.getoption("--upgrade-from")):
        return ROOT
    (tree := tmp_path / "old" / "kvorum").mkdir(parents=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=tree, check=True)
    return tree


@pytest.mark.slow
def test_every_guarantee_holds_during_an_upgrade_and_a_rollback(old_tree, tmp_path):
    """rolling.py has the steps, which also check when the new command becomes available."""
    rolling = [sys.executable, "-m", "tests.cluster.upgrades.rolling", str(old_tree)]
    code, result = torture(tmp_path, "--sharded --auth --faults upgrade --rounds 1", rolling)

    assert code == 0, result
    (fault,) = read_history(Path(result["history"])).faults
    assert fault.detail == f"all nodes are at feature level {NEWER}"


def test_the_first_command_of_a_new_cluster_has_its_members_level(make_cluster):
    cluster = make_cluster(3, module=NEWER_NODE)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    cluster.kill()

    levels = set()
    for node in cluster.nodes:
        identity = Identity(read_key(cluster.data(node).parent).cluster, node)
        with closing(open_node(cluster.data(node), identity)) as directory:
            entries = LogStore(directory.log).load(SYSTEM_REGION).entries
        payloads = [entry.payload for entry in entries if entry.kind == COMMAND]
        levels |= {decode_payload(payload, NEWER).feature_level for payload in payloads}
    assert levels == {NEWER}


@pytest.mark.nodes_may_fail
@pytest.mark.parametrize("is_flushed", [False, True])
def test_an_older_version_refuses_newer_data(make_cluster, is_flushed):
    """The error names the required feature level, whether it is in the log or in the state."""
    cluster = make_cluster(1, module=NEWER_NODE, flush_ms=3_600_000)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    if is_flushed:
        cluster.stop()
    else:
        cluster.kill()
    cluster.module = ONE_NODE
    cluster.start()

    assert cluster.nodes[1].wait() == REFUSED_CODE
    last = cluster.log_file(1).read_text().splitlines()[-1]
    source = "stored state" if is_flushed else "log"
    assert f" refused reason=the {source} requires feature level {NEWER}, but this version" in last

    cluster.module = NEWER_NODE
    cluster.start()
    assert get(cluster, b"key") == b"value"
