"""Key rotations that go wrong. tests/cluster/machines/test_deploy.py has one that goes right."""

import json
import shutil
from functools import partial

import pytest

from kvorum import Clerk
from kvorum.actors.node.process import REFUSED
from kvorum.cli.kvorum import main as launcher
from kvorum.host.audit import AuditReader
from kvorum.net.keys import FILE, follow_key, read_key
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


@pytest.mark.exhaustive
@pytest.mark.nodes_may_fail
def test_a_node_that_misses_steps_blocks_them_or_is_shut_out_until_it_gets_the_key(
    make_cluster, tmp_path, capsys
):
    cluster = make_cluster(3, start=False)
    here, there, thief = cluster.directory, tmp_path / "host3", tmp_path / "thief"
    for directory in (there, thief):
        directory.mkdir()
        shutil.copy(here / FILE, directory)
    cluster.data_directories[3] = there
    cluster.start()

    def key(command, data=here, code=0):
        options = ["--config", str(cluster.config_file(1)), "--data", str(data)]
        result, output = launcher.main(["key", *command.split(), *options]), capsys.readouterr()
        assert result == code, output
        return output.out + output.err

    with Clerk(cluster.target(), login=follow_key(here).operator(), timeout=DEADLINE_S) as clerk:
        clerk.admin.enable_auth()
        cluster.caught_up()
        assert "has no new key" in key("switch", thief, code=2)
        first, repeated = key("introduce"), key("introduce")
        assert repeated.startswith(first)
        assert "in progress" in key("retire --yes", code=2)
        assert "not in use on node3" in key("switch", code=2)
        key(f"install {here / FILE}", there)
        for step in ("introduce", "switch"):
            key(f"{step} --force", thief)
        status = json.loads(key("status --json"))
        assert status["nodes"] == [{"name": f"node{n}", **status["key"]} for n in cluster.ids]

        cluster.kill(3)
        assert "node3 is unreachable" in key("switch")
        assert clerk.increment("count") == 1
        cluster.kill(2)
        assert "could cost a quorum" in key("retire --yes", code=2)
        cluster.start(2)
        assert clerk.increment("count") == 2
        assert "add --yes" in key("retire --force", code=1)
        assert read_key(here).other
        key("retire --yes")

        cluster.start(3)
        until(partial(cluster.has_logged, 3, "run `kvorum key install FILE` there to rejoin"))
        key(f"install {here / FILE}", there)
        cluster.kill(2)
        assert clerk.increment("count") == 3

    actions = [record["action"] for record in AuditReader(here).new_records()]
    assert [each for each in actions if each.startswith("key.")] == [
        "key.introduce",
        "key.switch",
        "key.retire",
    ]
    assert "cannot replace" in key(f"install {thief / FILE}", code=2)
    shutil.copy(thief / FILE, here)
    cluster.start(2)
    assert cluster.nodes[2].wait() == REFUSED
    assert cluster.has_logged(2, "is outdated")
