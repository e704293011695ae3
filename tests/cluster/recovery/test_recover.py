"""The state that `kvorum recover` produces."""

from kvorum import Cluster
from kvorum.cluster.recovery.rebuild import SESSION, recover_cluster
from kvorum.host.audit import AuditReader
from kvorum.kv.commands.ttl import Ttl
from kvorum.net.keys import read_key
from tests.formats.contents import opened_node


def test_recovery_ends_sessions_but_does_not_expire_keys_early(tmp_path):
    recovered = tmp_path / "recovered"
    with Cluster(nodes=1) as cluster, cluster.clerk(timeout=30) as clerk:
        clerk.put("session/42", "ann", ttl=600)
        clerk.create_space("audited")
        cluster.kill("node1")

        recover_cluster(cluster.directory, "node1", 1, recovered)

    assert [each["action"] for each in AuditReader(recovered).new_records()] == ["space.create"]
    with opened_node(recovered / "node1", read_key(recovered).cluster) as machine:
        assert [each.action for each in machine.trail.changes[-2:]] == [
            "raft.reconfigure",
            "cluster.recover",
        ]
        remaining_ms = Ttl(b"session/42").apply(machine.read_view(b""))  # type: ignore[arg-type]
        assert remaining_ms is not None and remaining_ms > 500_000
        assert len(machine.sessions) == 1 and machine.sessions.get(SESSION)
        assert not machine.sessions.open(7, machine.sessions.open_before_ms)
