"""The counters with which the leader reports why a region's change waits."""

from kvorum.messages.region_waits import Wait, reported_waits, wait_counters


def test_every_reason_reaches_the_client_with_its_explanation():
    for reason in Wait:
        counters = dict(wait_counters({(7, "merge"): reason}))

        (wait,) = reported_waits(counters)[7]

        assert (wait.change, wait.explanation) == ("merge", reason.value)
