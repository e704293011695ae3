"""What a gateway and a supervisor report about themselves."""

import msgspec

from kvorum.messages.gateway_health import GatewayHealth, GatewayState
from kvorum.messages.health import GatewayReport, health_of
from kvorum.messages.supervisor import ChildState, ProcessReport, SupervisorResponse


def test_a_gateway_reports_a_certificate_only_if_it_has_one():
    plain = GatewayHealth(GatewayState.SERVING)
    secured = GatewayHealth(GatewayState.HUNG, certificate_expiry_s=7, is_certificate_stale=True)

    assert health_of(dict(plain.counters())).gateway == GatewayReport(True, 0, None, None)
    assert health_of(dict(secured.counters())).gateway == GatewayReport(False, 3, 7, True)


def test_a_supervisor_of_a_later_version_may_report_more_fields():
    node = {"state": "running", "pid": 7, "reason": "", "added_later": 1}

    response = msgspec.convert({"nodes": {"node1": node}}, SupervisorResponse)

    assert response.nodes == {"node1": ProcessReport(state=ChildState.RUNNING, pid=7, reason="")}
