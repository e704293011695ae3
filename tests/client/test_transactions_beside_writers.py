"""Transactions that scan many ranges while other clients write many unrelated keys."""

import pytest

from kvorum import op

pytestmark = pytest.mark.exhaustive


def attempts_of(db, *, rival=None, filled=1):
    """Count the attempts of a transaction that scans 1,000 ranges, of which some have keys."""

    def scan_all(txn):
        attempts.append(txn)
        for number in range(1_000):
            txn.scan(f"a/{number}/")
        if len(attempts) == 1:
            for batch in range(7):
                db.txn(then=[op.put(f"a/other/{batch}/{each}", "") for each in range(1_000)])
            if rival:
                db.call(rival)
        txn.increment("a/commits")

    attempts: list[object] = []
    db.delete_prefix("a/")
    db.batch(op.put(f"a/{999 - number}/{key}", "") for number in range(filled) for key in "xy")
    db.transact(scan_all)
    assert db.get("a/commits") == b"1"
    return len(attempts)


@pytest.mark.slow
def test_unrelated_writes_do_not_prevent_the_commit(clerk):
    assert attempts_of(clerk) == 1


def test_nor_do_they_in_a_sharded_space(clerk):
    clerk.create_space("sharded", sharded=True, shard_separator="/")
    assert attempts_of(clerk.space("sharded")) == 1


@pytest.mark.parametrize(
    "rival", [op.put("a/998/new", ""), op.put("a/999/x", "changed"), op.delete("a/999/x")]
)
def test_a_conflict_among_them_is_noticed(clerk, rival):
    assert attempts_of(clerk, rival=rival) == 2


def test_ranges_that_cannot_be_checked_otherwise_cause_a_retry(clerk):
    assert attempts_of(clerk, filled=100) == 2
