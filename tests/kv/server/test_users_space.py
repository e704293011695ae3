"""Which writes an administrator may send to the space that stores the users."""

import pytest

from kvorum.client import PermissionDenied
from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.admin import compact
from kvorum.kv.commands.command import Bound, Key, Name
from kvorum.kv.commands.sequences import DeleteFirst, MoveFirst
from kvorum.kv.commands.spaces import ListSpaces
from kvorum.messages.access import USERS
from kvorum.messages.client import LINEARIZABLE
from tests.kv.direct import DirectCluster

EVERYTHING = Bound(b""), Bound(b"")


@pytest.fixture
def cluster():
    cluster = DirectCluster()
    cluster.call(op.create_space(USERS, value_bytes_max=1))
    cluster.call(op.in_space(USERS, op.put("k", "1")))
    return cluster


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    "write",
    [
        op.drop_space(USERS),
        op.in_space(USERS, op.delete_prefix("")),
        op.in_space(USERS, op.put("k", "2", ttl=1)),
        op.in_space(USERS, op.put("k", "2", lease=7)),
        op.in_space(USERS, op.expire("k", 1)),
        op.in_space(USERS, op.attach("k", 7)),
        op.in_space(USERS, op.append("k", "2")),
        op.in_space(USERS, op.increment("k")),
        op.in_space(USERS, compact(2)),
        op.Request(DeleteFirst(*EVERYTHING, 1, Name(USERS))),
        op.Request(MoveFirst(*EVERYTHING, Key(b"l"), 1, 0, Name(USERS))),
    ],
    ids=lambda write: type(write.command).__name__,
)
def test_any_other_write_is_refused_with_the_commands_to_use(cluster, write, is_nested):
    if is_nested:
        write = op.txn(then=[op.put("other", "")], otherwise=[op.txn(then=[write])])

    with pytest.raises(PermissionDenied, match="use `kvorum user`, `kvorum role` and"):
        cluster.call(write)

    assert cluster.call(op.in_space(USERS, op.get("k"))) == b"1"
    assert not cluster.call(op.contains("other"))


def test_named_keys_can_be_put_and_deleted_alone_and_in_transactions(cluster):
    for write in (
        op.put_many({"a": "1", "b": "1"}),
        op.create("c", "1"),
        op.delete("k"),
        op.txn([op.version("a") == 1], [op.count(), op.delete("a"), op.put("d", "1")]),
    ):
        cluster.call(op.in_space(USERS, write))

    page = cluster.call(op.in_space(USERS, op.page()))
    assert [item.key for item in page.items] == [b"b", b"c", b"d"]


def test_the_space_ignores_a_size_limit_because_it_cannot_be_created_again(cluster):
    cluster.call(op.in_space(USERS, op.put("k", "longer than the limit")))

    assert cluster.call(op.in_space(USERS, op.get("k"))) == b"longer than the limit"


def test_the_client_hides_the_space_but_a_backup_can_list_it(cluster):
    assert cluster.call(op.spaces()) == []

    (listed,) = cluster.call(op.Request(ListSpaces(), consistency=LINEARIZABLE))
    assert listed.name == USERS
