"""The Durations histogram."""

from kvorum.messages.client import Durations


def test_durations_are_counted_by_powers_of_two():
    """Bucket n counts durations in [2^(n-1), 2^n) ns."""
    durations = Durations()
    for elapsed_ns in (0, 1, 1_023, 1_024, 2_047):
        durations.add(elapsed_ns)

    assert durations.counters("sync") == (
        ("sync", 5),
        ("sync_ns", 0 + 1 + 1_023 + 1_024 + 2_047),
        ("sync_ns_0", 1),
        ("sync_ns_1", 1),
        ("sync_ns_10", 1),
        ("sync_ns_11", 2),
    )
