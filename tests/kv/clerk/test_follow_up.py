"""Results that exceed one response, which the client completes with follow-up reads."""

from typing import Any

import pytest

from kvorum import Compacted, OutcomeUnknown, op
from kvorum.kv.clerk.op.admin import raise_revision
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.clerk.outcomes import Unknown
from kvorum.kv.commands import leases, scan, transaction, watch
from kvorum.kv.commands.command import Rejected
from kvorum.messages.client import KEY_BYTES_LIMIT, ReadRequest
from kvorum.messages.errors import ErrorCode
from tests.kv.direct import DirectCluster

LARGE = b"x" * 400


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(transaction, "RESULT_BYTES_MAX", 300)
    monkeypatch.setattr(scan, "PAGE_KEYS", 3)
    monkeypatch.setattr(scan, "SORTED_KEYS_MAX", 3)
    monkeypatch.setattr(watch, "PAGE_EVENTS", 2)
    monkeypatch.setattr(leases, "PAGE_KEYS", 2)
    return DirectCluster()


def reads_sent(cluster):
    return sum(isinstance(request, ReadRequest) for request in cluster.requests)


def test_deferred_reads_see_the_state_at_their_place_in_the_transaction(cluster):
    cluster.call(op.create_space("jobs"))
    cluster.call(op.put("k", LARGE))
    in_jobs = op.in_space("jobs", op.txn(then=[op.put("k", LARGE + b"j"), op.get("k")]))
    inner = op.txn([op.missing("k")], [], [op.append("k", "1"), in_jobs, op.lookup("k")])
    parts: list[op.Request[Any]]
    parts = [op.get("k"), inner, op.append("k", "2"), op.page(), op.get("k", revision=3)]

    first, nested, _, page, old, _ = cluster.call(op.txn(then=[*parts, op.delete("k")])).results

    assert (first, old, page.items[0].value) == (LARGE, LARGE, LARGE + b"12")
    assert (nested.results[1].results[1], nested.results[2].value) == (LARGE + b"j", LARGE + b"1")
    assert reads_sent(cluster) == 5


def test_a_read_can_be_deferred_in_the_transaction_that_creates_its_space(cluster):
    parts = op.in_space("new", op.txn(then=[op.put("k", LARGE), op.get("k"), op.delete("k")]))

    result = cluster.call(op.txn(then=[op.create_space("new"), parts]))

    assert result.results[1].results[1] == LARGE


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_flush_keeps_what_a_read_inside_the_creation_of_a_space_needs(cluster, is_compacted):
    """Regression: a flush deleted a version that a read needed, which looked like damage."""
    parts = op.in_space("new", op.txn(then=[op.put("k", "first"), op.put("k", "second")]))
    cluster.call(op.txn(then=[op.create_space("new"), parts]))
    machine = cluster.node.region.machine
    created = machine.revision
    if is_compacted:
        machine.retention.compact(created, keep_events=False)
    cluster.flush()

    keys = machine.read_view(None).keys(b"new")

    if is_compacted:
        with pytest.raises(Rejected) as rejected:
            keys.record(b"k", created - 1, 1)
        assert rejected.value.code == ErrorCode.COMPACTED
    else:
        record = keys.record(b"k", created - 1, 1)
        assert record is not None
        assert record.value == b"first"


def test_a_transaction_returns_all_keys_that_it_deletes(cluster):
    keys = cluster.fill(10)
    txn = op.txn(
        then=[op.put("k000", "new"), op.sort(by="value", reverse=True), op.delete_prefix("k")]
    )

    _, items, deleted = cluster.call(txn).results

    assert ([item.key for item in items], deleted) == (keys[::-1], 10)


def test_a_local_sort_ignores_writes_between_its_pages(cluster):
    keys = cluster.fill(10)
    call = cluster.submit(op.with_revision(op.sort(by="mod_revision")))
    cluster.run_until(lambda: reads_sent(cluster) == 2)

    cluster.call(op.delete(keys[-1]), "other")

    revision, items = cluster.wait(call)
    assert (revision, [item.key for item in items]) == (2, keys)


def test_a_transaction_whose_results_were_compacted_has_an_unknown_outcome(cluster):
    cluster.call(op.put("k", LARGE))

    with pytest.raises(OutcomeUnknown):
        cluster.call(op.txn(then=[op.get("k"), op.delete("k"), raise_revision(100)]))

    assert cluster.call(op.count()) == 0


def test_closing_the_client_between_follow_up_reads_does_not_report_a_write_as_failed(cluster):
    cluster.fill(10)
    call = cluster.submit(op.txn(then=[op.sort(), op.delete_prefix("k")]))
    cluster.run_until(lambda: reads_sent(cluster))

    assert cluster.cores["main"].close() == [(call, Unknown(ErrorCode.CLOSED))]


@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_watch_receives_a_large_revision_whole(cluster, is_flushed):
    keys = cluster.fill(9)
    cluster.call(op.delete_prefix("k"))
    cluster.call(op.put("later", ""))
    if is_flushed:
        cluster.flush()

    revision, events = cluster.call(read_changes(after=2, previous=True))

    assert reads_sent(cluster) > 2
    assert [(event.key, event.previous.value) for event in events[:9]] == [(k, b"v") for k in keys]
    assert [event.revision for event in events[9:]] == [4] * (revision - 3)


def test_a_watch_response_never_reports_a_revision_with_undelivered_events(cluster):
    for number in range(9):
        cluster.call(op.put(f"k{number}", ""))

    revision, events = cluster.call(read_changes(after=1))

    assert revision < 10
    assert [event.revision for event in events] == list(range(2, revision + 1))


def test_a_long_history_is_searched_in_bounded_steps(cluster, monkeypatch):
    monkeypatch.setattr(watch, "PAGE_STEPS", 1)
    for value in "12345":
        cluster.call(op.put("other", value))
    cluster.call(op.put("k", ""))

    responses = [cluster.call(read_changes("k", "l", after)) for after in (1, 3, 5)]

    assert [(revision, len(events)) for revision, events in responses] == [(3, 0), (5, 0), (7, 1)]


def test_a_read_of_changes_gets_no_part_of_a_revision_that_is_compacted_midway(cluster):
    cluster.fill(60)
    call = cluster.submit(read_changes(after=1))
    cluster.run_until(lambda: reads_sent(cluster) == 2)

    cluster.call(raise_revision(100), "other")

    with pytest.raises(Compacted):
        cluster.wait(call)


def test_all_keys_of_a_lease_are_listed_across_spaces(cluster):
    lease = cluster.call(op.grant(60))
    keys = cluster.fill(5, lease=lease)
    for name in ("dropped", "jobs"):
        cluster.call(op.create_space(name))
        cluster.call(op.in_space(name, op.put_many(dict.fromkeys("abc", ""), lease=lease)))
    cluster.call(op.drop_space("dropped"))

    assert cluster.call(op.time_to_live(lease)).keys == [*keys, b"jobs/a", b"jobs/b", b"jobs/c"]


def test_a_lease_that_is_revoked_while_its_keys_are_listed_is_reported_as_missing(cluster):
    lease = cluster.call(op.grant(60))
    cluster.fill(60, lease=lease)
    call = cluster.submit(op.time_to_live(lease))
    cluster.run_until(lambda: reads_sent(cluster) == 2)

    cluster.call(op.revoke(lease), "other")

    assert cluster.wait(call) is None


def test_the_longest_keys_can_be_paged_leased_and_watched(cluster):
    lease, prefix = cluster.call(op.grant(60)), b"k" * (KEY_BYTES_LIMIT - 1)
    keys = [prefix, *(prefix + bytes([last]) for last in (0, 1, 2, 254, 255))]
    cluster.call(op.put_many(dict.fromkeys(keys, ""), lease=lease))
    cluster.flush()

    for reverse in (False, True):
        items = cluster.call(op.sort(prefix, reverse=reverse))
        assert [item.key for item in items] == sorted(keys, reverse=reverse)
    assert cluster.call(op.time_to_live(lease)).keys == keys
    cluster.call(op.revoke(lease))
    assert [event.key for event in cluster.call(read_changes(after=2)).events] == keys


def test_a_second_response_for_one_part_is_not_taken_for_the_next_part(cluster):
    keys = cluster.fill(10)
    call = cluster.submit(op.sort())
    reads = cluster.cores["main"].session().reads

    def resend_until_complete():
        reads.resend_all()
        return call.outcome

    cluster.run_until(resend_until_complete)

    assert [item.key for item in call.result] == keys
