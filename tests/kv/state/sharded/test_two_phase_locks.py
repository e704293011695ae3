"""What a client that breaks the two-phase protocol can do to others."""

from kvorum.kv.auth import Guard
from kvorum.kv.clerk import op
from kvorum.kv.commands import encode
from kvorum.kv.commands.backups import Cut
from kvorum.kv.commands.command import Bound
from kvorum.kv.commands.footprint import Footprint, footprint_of_read
from kvorum.kv.commands.transaction import Transaction
from kvorum.kv.state.sharded.two_phase_commit import Transactions
from kvorum.kv.state.sharded.two_phase_locks import Lock
from kvorum.messages.access import READ, Permission
from kvorum.messages.regions import Sharding


def test_a_place_in_the_queue_is_kept_only_for_the_same_keys():
    transactions = Transactions()
    transactions.locks[1] = Lock(Footprint(((b"", b""),), ()), b"", 0, 0, 0, 1, ())

    def queue_after(session, key):
        assert transactions.delays_writes(session, b"", [encode(op.delete(key).command)], 0)
        return list(transactions.waiters)

    queue_after(2, "a")
    assert queue_after(3, "a") == queue_after(2, "a") == [2, 3]
    assert queue_after(2, "b") == [3, 2]


def test_only_a_user_who_may_read_a_whole_space_can_pause_its_transactions():
    cut = Cut(Bound(b"a"), Bound(b"b"))

    assert Guard([Permission(READ, None)]).allows_command(cut)
    assert not Guard([Permission(READ, None, b"a", b"b")]).allows_command(cut)


def test_a_cut_that_one_region_serves_waits_for_prepared_writes():
    transactions = Transactions()
    transactions.locks[1] = Lock(Footprint((), ((b"x", b"y"),)), b"", 0, 0, 0, 1, ())
    cut = Transaction((), (Cut(Bound(b"a"), Bound(b"b")),), ())

    assert transactions.is_locked(footprint_of_read(cut, Sharding(b"/")))
