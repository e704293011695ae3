"""Each rule rejects violations that are planted in a correct history, and nothing else."""

import time
from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from kvorum.torture.checker import check
from kvorum.torture.checker.findings import Rule
from kvorum.torture.history import BANK, End, Fault, Version, Write
from tests.torture.histories import SETTINGS, audit, call, history, puts_and_gets

put = partial(Write, "put")


def new(key, value, revision, lease=0):
    return Version(key, value, revision, 1, revision, lease)


def gone(key, revision):
    return Version(key, None, revision)


A1, A2, B = new("a", "v1", 1), Version("a", "v1+v2", 2, 2, 1), new("b", "v3", 3)
C, D = new("c", "v4", 5), new("d", "v5", 6)
KEYS = {
    "put": call("put", 1, put("a", "v1"), revision=1),
    "append": call("append", 2, Write("append", "a", "+v2"), revision=2),
    "get": call("get", 3, keys=("a",), reads=(A2,), revision=2),
    "transact": call("transact", 4, put("b", "v3"), keys=("a",), reads=(Version("a", "v1+v2"),)),
    "scan": call("scan", 5, prefix="", reads=(A2, B), revision=3),
    "past": call("scan", 5, prefix="", at=1, reads=(A1,), revision=3),
    "refused": call("txn", 6, put("a", "v9"), when=(A1,), succeeded=False, revision=3),
    "delete": call("delete", 7, Write("delete", "a"), revision=4),
    "swap": call("txn", 8, put("c", "v4"), when=(B,), revision=5),
    "final": call("final scan", 9, prefix="", reads=(B, C)),
    "watch": call("watch", 9, watch=2, prefix="a", events=(A1,)),
    "resumed": call("watch", 10, watch=2, prefix="a", events=(A2, gone("a", 4)), revision=5),
    "deny": call("deny", 10),
    "allow": call("allow", 11),
    "last": call("put", 12, put("d", "v5"), user="guest", revision=6),
    "audit": audit(13, A1, A2, B, gone("a", 4), C, D),
}

EXPIRING = new("t", "v1", 1), new("x", "v2", 2, 7), new("y", "v3", 2, 7)
EXPIRY = {
    "ttl": call("put", 1, put("t", "v1", ttl=5), revision=1),
    "grant": call("grant", 2, lease=7, ttl=5),
    "attach": call("txn", 3, put("x", "v2", lease=7), put("y", "v3", lease=7), revision=2),
    "written": audit(4, *EXPIRING),
    "renew": call("keep alive", 5, lease=7, ttl=5),
    "key expired": audit(6, gone("t", 3)),
    "lease expired": audit(10, gone("x", 4), gone("y", 4)),
    "last": call("put", 60, put("c", "v4"), revision=5),
    "audit": audit(61, C),
}

LOCK = {
    "first": call("acquire", 1, token=1, lease=7),
    "write": call("fenced put", 2, put("a", "v1"), token=1, lease=7, revision=2),
    "held": audit(3, new("recipes/7", "", 1, 7), new("a", "v1", 2), new("recipes/8", "", 3, 8)),
    "released": audit(4, gone("recipes/7", 4)),
    "second": call("acquire", 5, token=3, lease=8),
    "next": call("fenced put", 6, put("c", "v4"), token=3, lease=8, revision=5),
    "late": call("fenced put", 7, put("z", "v9"), token=1, lease=7, succeeded=False, revision=5),
    "audit": audit(8, C),
}

QUEUE = {
    "enqueue": call("enqueue", 1, job="j1"),
    "take": call("take", 2, job="j1"),
    "taken": audit(3, new("recipes/job", "j1", 1), new("recipes/claim", "", 2, 7)),
    "done": call("done", 4, put("b", "v3"), job="j1", lease=7),
    "last": call("put", 6, put("c", "v4"), revision=5),
    "audit": audit(7, B, gone("recipes/job", 3), gone("recipes/claim", 3), C),
}

SCHEDULER = {name: LOCK[name] for name in ("held", "released", "audit")} | {
    "first": call("run", 1, firing=10, attempt=1),
    "write": call("fenced put", 2, put("a", "v1"), lease=7, revision=2, limit=1, firing=10),
    "retry": call("run", 4, firing=10, attempt=2),
    "second": call("run", 5, firing=13, attempt=1, coalesced=2),
    "next": call("fenced put", 6, put("c", "v4"), lease=8, revision=5, limit=1, firing=13),
}

PAID = Version("a/balance", "-5"), Version("b/balance", "5"), Version("a/transfers", "1")
TRANSFERS = {
    "transfer": call("transfer", 1, shard=BANK),
    "read": call("read accounts", 2, shard=BANK, reads=PAID),
}


def edit(calls, name, **fields: Any):  # noqa: ANN401
    return calls | {name: replace(calls[name], **fields)}


def unknown(calls, name):
    return edit(calls, name, outcome="unknown", revision=0, succeeded=True, reads=())


def without(calls, name):
    return {key: each for key, each in calls.items() if key != name}


MISSING = (Version("e", None),)


def timeouts(kind, *writes: Write, seconds=5):
    """Return calls that begin every 5 s from second 15 to 40, and fail."""
    return {
        f"timeout {start}": call(kind, start, *writes, end=start + seconds, outcome="not-applied")
        for start in range(15, 45, 5)
    }


PLANTED = {
    Rule.EXACTLY_ONCE: {
        "put": KEYS | {"again": audit(14, new("a", "v1", 7))},
        "transfer": without(TRANSFERS, "transfer"),
        "unknown append": unknown(KEYS, "append") | {"again": audit(14, new("a", "+v2", 7))},
    },
    Rule.ATOMICITY: {"half a transfer": edit(TRANSFERS, "read", reads=PAID[1:])},
    Rule.NOT_APPLIED: {
        "error": edit(KEYS, "put", outcome="not-applied"),
        "failed condition": edit(KEYS, "swap", succeeded=False),
    },
    Rule.FRESH_READS: {
        "misses a transfer": edit(TRANSFERS, "read", reads=()),
        "old value": edit(KEYS, "get", reads=(A1,), revision=1),
        "misses a write without a revision": edit(KEYS, "scan", reads=(A2,), revision=2),
    },
    Rule.INTEGRITY: {
        "value": without(KEYS, "put"),
        "deletion": without(KEYS, "delete"),
    },
    Rule.DURABILITY: {
        "missing at the end": edit(KEYS, "final", reads=(B,)),
        "revision reused": KEYS | {"lost": call("put", 1, put("z", "v8"), revision=1)},
        "never applied": KEYS | {"lost": call("transact", 1, put("z", "v8"))},
    },
    Rule.SERIALIZABLE: {
        "value": edit(KEYS, "get", reads=(A1,)),
        "metadata": edit(KEYS, "get", reads=(replace(A2, version=3),)),
        "omitted key": edit(KEYS, "scan", reads=(B,)),
        "phantom": edit(KEYS, "scan", reads=(A2, B, C)),
        "key order": edit(KEYS, "scan", reads=(B, A2)),
        "past": edit(KEYS, "past", reads=(A2,)),
        "lost update": edit(KEYS, "transact", reads=(Version("a", "v1"),)),
        "false condition": edit(KEYS, "swap", when=(A1,)),
        "unknown false condition": edit(unknown(KEYS, "swap"), "swap", when=(A1,)),
        "true condition": edit(KEYS, "refused", when=(A2,)),
    },
    Rule.REAL_TIME: {
        "writes": edit(KEYS, "append", start=0, end=0.5),
        "read from the future": edit(KEYS, "get", start=1.6, end=1.7),
        "unknown delete": edit(unknown(KEYS, "delete"), "delete", start=20, end=21),
    },
    Rule.CLIENT_ORDER: {"overtaken": edit(KEYS, "append", start=0.9)},
    Rule.WATCH_ORDER: {
        "swapped": edit(KEYS, "resumed", events=(gone("a", 4), A2)),
        "duplicate": edit(KEYS, "watch", events=(A1, A1)),
        "resumed too early": edit(KEYS, "resumed", events=(A1, A2, gone("a", 4))),
    },
    Rule.WATCH_COMPLETE: {
        "first batch": without(KEYS, "watch"),
        "early progress": edit(KEYS, "resumed", events=(A2,)),
        "wrong value": edit(KEYS, "watch", events=(new("a", "v7", 1),)),
        "outside the range": edit(KEYS, "resumed", events=(A2, B, gone("a", 4))),
        "half a transaction": edit(EXPIRY, "written", events=EXPIRING[:2]),
    },
    Rule.EXPIRY: {
        "early key": edit(EXPIRY, "key expired", start=5, end=5.9),
        "early lease": edit(EXPIRY, "lease expired", start=9, end=9.9),
        "early refusal": edit(EXPIRY, "renew", succeeded=False),
        "half a lease": edit(EXPIRY, "lease expired", events=(gone("x", 4), gone("y", 5))),
        "ignored revoke": EXPIRY | {"revoke": call("revoke", 5, lease=7, revision=2)},
        "revived": edit(EXPIRY, "renew", start=11, end=12)
        | {"revoke": call("revoke", 8, lease=7, revision=4)},
        "immortal key": without(EXPIRY, "key expired"),
        "immortal lease": without(EXPIRY, "lease expired"),
    },
    Rule.FENCING: {
        "same token": edit(edit(LOCK, "second", token=1), "next", token=1),
        "lower token": edit(edit(LOCK, "first", token=4), "write", token=4),
        "two holders": without(without(LOCK, "released"), "late"),
        "former holder": edit(without(LOCK, "second"), "next", token=1, lease=7),
        "refused holder": edit(LOCK, "late", token=3, lease=8),
    },
    Rule.HOLDERS: {"too many": without(SCHEDULER, "released")},
    Rule.SCHEDULER: {
        "two claimants": edit(SCHEDULER, "retry", attempt=1),
        "skipped": edit(SCHEDULER, "second", coalesced=1),
        "run and coalesced": edit(SCHEDULER, "second", coalesced=3),
        "superseded": edit(SCHEDULER, "next", firing=9),
    },
    Rule.QUEUE: {
        "early": edit(QUEUE, "enqueue", delay=5),
        "too many attempts": edit(QUEUE, "take", attempt=3, limit=2),
        "lost": QUEUE | {"lost": call("enqueue", 1, job="j2")},
        "invented": without(QUEUE, "enqueue"),
        "refused": edit(QUEUE, "enqueue", outcome="not-applied"),
        "dropped": edit(QUEUE, "done", job=""),
        "added twice": QUEUE | {"again": audit(8, new("recipes/other", "j1", 6))},
        "purged too early": edit(QUEUE, "done", job="") | {"purge": call("purge", 0)},
        "cancelled in vain": QUEUE | {"cancel": call("cancel", 1, job="j1")},
        "completed twice": edit(QUEUE, "last", job="j1"),
        "redelivered": QUEUE | {"again": call("take", 5, job="j1")},
    },
    Rule.PERMISSIONS: {"revoked": without(KEYS, "allow")},
    Rule.AVAILABILITY: {
        "writes": KEYS | timeouts("put", put("e", "v8")),
        "reads": KEYS | timeouts("get"),
        "one late response": KEYS | {"late": call("get", 14, keys=("e",), reads=MISSING, end=40)},
    },
}


def violations(calls):
    return check(history(calls.values())).findings.violations


@pytest.mark.parametrize(
    ("rule", "case"), [(rule, case) for rule in Rule for case in PLANTED[rule]]
)
def test_a_planted_violation_is_found(rule, case):
    assert rule in {each.rule for each in violations(PLANTED[rule][case])}


@pytest.mark.parametrize("calls", [KEYS, EXPIRY, LOCK, QUEUE, SCHEDULER, TRANSFERS])
def test_a_correct_history_stays_correct_if_any_response_is_lost_or_late(calls):
    assert violations(calls) == []
    for name, each in calls.items():
        rules = {each.rule for each in violations(edit(calls, name, end=100))}
        assert rules <= {Rule.AVAILABILITY}, name
        if not each.watch:
            assert violations(unknown(calls, name)) == [], name


def test_a_write_may_take_effect_long_after_its_timeout():
    assert violations(edit(unknown(KEYS, "swap"), "swap", start=0, end=0.1)) == []


def test_a_revocation_with_an_unknown_outcome_explains_an_early_end():
    revoke = call("revoke", 8, lease=7, outcome="unknown")
    assert violations(PLANTED[Rule.EXPIRY]["early lease"] | {"revoke": revoke}) == []


def test_a_new_leader_may_renew_a_lease_that_the_old_one_was_about_to_expire():
    refused = call("keep alive", 4, lease=7, ttl=1, succeeded=False)
    assert violations(edit(EXPIRY, "grant", ttl=1) | {"refused": refused}) == []


def test_a_stall_counts_only_while_a_majority_is_healthy_and_a_request_waits():
    stalled = history((KEYS | timeouts("get")).values())
    short, long = (Fault("no-quorum", 15, 45, "", outage) for outage in (5, 12))

    assert check(stalled._replace(faults=[short])).findings.violations
    assert not check(stalled._replace(faults=[long])).findings.violations
    assert violations(KEYS | timeouts("get", seconds=1)) == []


def test_a_fault_may_delay_an_expiry():
    late = history(PLANTED[Rule.EXPIRY]["immortal lease"].values())
    assert not check(late._replace(faults=[Fault("kill-all", 6, 55, "")])).findings.violations


def test_shard_keys_have_separate_revisions():
    other = {f"other {name}": replace(each, shard="s/") for name, each in EXPIRY.items()}
    assert violations(KEYS | other) == []


def test_a_stale_read_is_proved_by_three_operations():
    (violation,) = violations(calls := PLANTED[Rule.FRESH_READS]["old value"])
    assert violation.operations == [calls["get"], calls["put"], calls["append"]]


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"operations": []}, "too few writes"),
        ({"operations": puts_and_gets(200).operations[:-1]}, "no watch covers"),
        ({"settings": replace(SETTINGS, workloads=("keys", "locks"))}, "workloads: locks"),
        ({"settings": replace(SETTINGS, faults=("kill",))}, "too short"),
        ({"end": End(500, "node1 stopped")}, "node1 stopped"),
    ],
)
def test_a_run_that_proves_too_little_does_not_pass(change, reason):
    verdict = check(puts_and_gets(200)._replace(**change))
    assert verdict.result == "incomplete" and reason in verdict.summary


@pytest.mark.exhaustive
def test_100_000_operations_are_checked_in_seconds():
    large, started = puts_and_gets(34_000), time.thread_time()
    assert check(large).result == "passed"
    assert time.thread_time() - started < 10
