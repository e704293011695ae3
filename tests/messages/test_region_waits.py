"""How a client explains why a region's change waits."""

from kvorum.messages.region_waits import ReportedWait, Wait


def test_every_reason_has_its_explanation():
    for reason in Wait:
        assert ReportedWait(7, "merge", reason.name.lower()).explanation == reason.value
