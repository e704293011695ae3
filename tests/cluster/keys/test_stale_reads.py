"""Stale reads may be out of date, but never go backward across a restart."""

import pytest

from kvorum import Clerk, op
from tests.cluster.harness.raw_clerk import RawClerk

WRITES = 3_000
UNFLUSHED = {"flush_ms": 3_600_000}
"""Never flush, so that a killed node has to replay its whole log, which takes a while."""


@pytest.mark.slow
def test_stale_reads_do_not_go_backward_after_a_restart(make_cluster):
    """A restarted node serves no reads until it has applied what it knew to be committed."""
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
                assert reader.read_when_ready(b"early") == b"value"
