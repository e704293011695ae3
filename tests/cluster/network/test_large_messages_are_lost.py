"""A network that passes heartbeats, but loses large messages, as with a wrong MTU."""

import json

import pytest

from kvorum import Clerk, KvorumError
from kvorum.cli.kvorum import main as launcher
from tests.cluster.harness.cluster import SLOW_ELECTIONS
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


def test_status_fails_for_as_long_as_writes_are_stalled(make_cluster, capsys):
    def status() -> tuple[int, list[str] | None]:
        code = launcher.main(["status", "--json", "--endpoints", ",".join(cluster.endpoints())])
        return code, json.loads(capsys.readouterr().out).get("stalled_leaders")

    cluster = make_cluster(**SLOW_ELECTIONS)
    leader = cluster.nodes[cluster.leader()].name
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as db:
        db.put("key", "small")
        cluster.unreliable(bytes_max=1_400)
        with pytest.raises(KvorumError):
            db.put("key", "x" * 4_000, timeout=1)

    until(lambda: status() == (1, [leader]))
    cluster.unreliable()
    until(lambda: status() == (0, None))
