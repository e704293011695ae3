"""Stale reads may return an old state, but none from before a restart (R3)."""

from kvorum import Clerk, op
from kvorum.messages.client import STALE
from tests.cluster.harness.raw_clerk import RawClerk

WRITES = 3_000
UNFLUSHED = {"flush_ms": 3_600_000}
"""After a kill the node must apply its whole log again, which takes a moment."""


def test_time_does_not_go_back_over_a_restart(make_cluster):
    """A restarted node answers nothing until it has applied what it knew to be committed."""
    cluster = make_cluster(1, **UNFLUSHED)
    node = cluster.nodes[1]
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        clerk.put("early", "value")
        for _ in range(3):
            with clerk.pipeline() as pipeline:
                for number in range(WRITES):
                    pipeline.submit(op.put(f"later/{number}", "value"))
            cluster.kill(1)
            cluster.start(1)
            with RawClerk(node.endpoint, timeout_s=60) as reader:
                assert reader.read(b"early", level=STALE) == (b"value",)
