"""`kvorum status` is quiet about healthy nodes, and `kvorum doctor` names the likely causes."""

import errno

import pytest

from kvorum.actors.clerk.poller import NodeReport
from kvorum.actors.connections.member_key import read_member_keys
from kvorum.cli.kvorum.screen import lags
from kvorum.client.admin.monitor import ClusterStatus, NodeStatus
from kvorum.cluster.doctor.checks import diagnose
from kvorum.cluster.doctor.survey import NodeFacts, Survey
from kvorum.config import local_nodes
from kvorum.messages.client import ListedMember, Status
from kvorum.net.keys import new_key
from kvorum.storage.damage import check_usable
from kvorum.storage.errors import Inaccessible

(NODE,) = local_nodes(7100, 1)


@pytest.mark.parametrize(
    ("lag", "leader", "lines"),
    [
        pytest.param(30, 2, [], id="entries in flight"),
        pytest.param(2_000, 2, ["node1 is 2,000 entries behind"], id="far behind"),
        pytest.param(1, 0, ["node1 is 1 entry behind"], id="cut off"),
    ],
)
def test_only_a_node_that_does_not_keep_up_is_called_behind(lag, leader, lines):
    status = Status(0, "kvorum", 1, "node1", "follower", leader, 1, 9 + lag, 9, 9 + lag, 0, 0, 1)
    listed = {1: ListedMember(1, "voter", "node1", NODE.client, "")}
    view = ClusterStatus("kvorum", (NodeStatus(NODE, NodeReport(status, 0.0)),), listed, {})

    assert list(lags(view)) == lines


@pytest.mark.parametrize("busy_ports", [[], [7101]], ids=["remote", "local"])
def test_a_silent_node_may_have_a_frozen_file_system(busy_ports):
    findings = diagnose(Survey([NodeFacts(NODE, busy_ports=busy_ports)]), 60)

    (fix,) = (each.fix for each in findings if each.check == "node")
    assert "file system is frozen" in fix


def test_files_of_another_user_are_not_called_damaged(tmp_path, monkeypatch):
    def deny(*_: object, **__: object):
        raise PermissionError(errno.EACCES, "Permission denied")

    with monkeypatch.context() as patches:
        patches.setattr("pathlib.Path.read_bytes", deny)
        patches.setattr("pathlib.Path.stat", deny)
        with pytest.raises(Inaccessible, match=r"member\.key: Permission denied.*chown"):
            read_member_keys(tmp_path, 1, new_key())
        with pytest.raises(Inaccessible):
            check_usable(tmp_path / "log")
