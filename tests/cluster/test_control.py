"""The supervisor's responses, which commands and nodes of other versions also read."""

import pytest

from kvorum.cluster.control import decode_response, encode_response
from kvorum.messages.supervisor import ChildState, ProcessReport, SupervisorResponse

RUNNING = ProcessReport(
    state=ChildState.RUNNING, since_ms=5, pid=7, reason="", is_starting_or_stopping=False
)
ENCODED = (
    b'{"error": "", "nodes": {"node1": {"state": "running", "since_ms": 5, "pid": 7, "reason": "",'
    b' "responds": false, "waiting_reason": "", "is_starting_or_stopping": false}}}'
)


@pytest.mark.parametrize(
    ("response", "body"),
    [
        (SupervisorResponse(nodes={"node1": RUNNING}), ENCODED),
        (SupervisorResponse(), b'{"error": "", "nodes": {}}'),
        (SupervisorResponse(error="no"), b'{"error": "no"}'),
    ],
)
def test_responses_keep_their_bytes(response, body):
    assert encode_response(response) == body
    assert decode_response(body) == response


def test_another_version_may_omit_a_newer_field_or_add_one():
    body = ENCODED.replace(b"is_starting_or_stopping", b"later_field")

    assert decode_response(body).nodes["node1"] == RUNNING
