"""Permissions, which each replica checks as it applies a write."""

# mypy: disable-error-code="arg-type"

from kvorum.kv.commands import COMMANDS, OPCODES
from kvorum.kv.commands.audit import RecordExport, RecordRegionRestore
from kvorum.kv.commands.backups import Cut, RecordBackup, RememberBackup
from kvorum.kv.commands.command import Command
from kvorum.kv.commands.compact import Compact
from kvorum.kv.commands.delete import Delete, DeleteRange
from kvorum.kv.commands.get import Get, Lookup
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.leases import Grant, Renew, Revoke, TimeToLive
from kvorum.kv.commands.pins import PinLease
from kvorum.kv.commands.put import KEEP_VALUE, MUST_EXIST, Append, Put, PutWithOptions
from kvorum.kv.commands.regions import ListRegions, SplitRegion
from kvorum.kv.commands.scan import Count, Scan
from kvorum.kv.commands.sequences import DeleteFirst, MoveFirst, PutStamped
from kvorum.kv.commands.spaces import CreateSpace, DropSpace, ListSpaces
from kvorum.kv.commands.spec import Kind
from kvorum.kv.commands.transaction import VERSION, PutMany, Transaction
from kvorum.kv.commands.ttl import Expire, Ttl
from kvorum.kv.commands.two_phase import Decide
from kvorum.kv.state.retention import USERS_HISTORY
from kvorum.kv.state.view import RENEWAL_KEYS_MAX
from kvorum.messages.access import (
    ADMIN,
    AUTH_ENABLED,
    READ,
    ROLE_PREFIX,
    USER_PREFIX,
    USERS,
    WRITE,
    Permission,
)
from kvorum.messages.errors import ErrorCode
from tests.formats.effects.recorder import Log
from tests.formats.effects.scripts.common import (
    GREATER,
    MUCH,
    SHARDED,
    add_users,
    atomically,
    compare,
    enable_auth,
    numbered,
    place_space,
    put_leased,
    sharded_space,
    with_nodes,
)
from tests.kv.commands.examples import GOLDEN

DENIED = ErrorCode.PERMISSION_DENIED
ROLES = {
    b"reader": (Permission(READ, b"", b"b", b"d"),),
    b"writer": (Permission(WRITE, b"", b"b", b"d"), Permission(WRITE, SHARDED, b"", b"m")),
    b"both": (
        Permission(READ | WRITE, None, b"b", b"c"),
        Permission(READ | WRITE, b"", b"c", b"d"),
    ),
    b"auditor": (Permission(READ, None),),
    b"owner": (Permission(READ | WRITE, None),),
    b"admin": (Permission(ADMIN, None),),
    b"nobody": (),
}


def commands_on(key: bytes) -> list[Command]:
    end = key + b"\xff"
    exists = compare(key, VERSION, GREATER, 0)
    writes = (
        *(Put(key, b"1"), Append(key, b"2"), Increment(key, 1), Expire(key, MUCH)),
        *(PutWithOptions(key, b"", 0, 0, KEEP_VALUE), PutMany((b"b", key), (b"1", b"1"))),
        *(PutStamped(key, ((b"", b"", b"v", 0),), b""), PutStamped(key, (), b"unless")),
        *(MoveFirst(key, end, b"b", 1), MoveFirst(b"b", b"c", key, 1), DeleteFirst(key, end, 1)),
        *(DeleteRange(b"b", key), Delete(key), PutWithOptions(key, b"", 0, 0, MUST_EXIST)),
    )
    reads = Get(key), Lookup(key), Ttl(key), Scan(key, end, 0, 9, 0), Count(key, end, 0)
    return [
        *writes,
        *(Transaction((), (), (command,)) for command in (*writes, *reads)),
        *map(atomically, reads),
        Transaction((exists,), (Put(b"b", b"1"),), ()),
        Decide(1, (), 0, (), Transaction((), (), (Put(key, b""),))),
    ]


def keys(log: Log) -> None:
    operator = log.connect()
    add_users(operator, ROLES)
    operator.do(CreateSpace(b"other", MUCH, MUCH))
    enable_auth(operator)
    for user in b"reader", b"writer", b"both", b"nobody":
        client = log.connect(user)
        for key in b"a", b"b", b"c", b"d":
            operator.do(Put(key, b"1"))
            log.append(*client.requests(commands_on(key)))
        client.attempt(
            Put(b"b", b"", b"other"), Put(b"c", b"", b"other"), Put(b"b", b"", b"missing")
        )
        client.attempt(DeleteRange(b"b", b""))


def administration(log: Log) -> None:
    operator = with_nodes(log, 3)
    add_users(operator, ROLES)
    region = place_space(operator)
    operator.do(SplitRegion(SHARDED, b"m"), sharded_space(b"other"))
    enable_auth(operator)
    commands = [
        *(RecordExport(5), RecordBackup(6), RememberBackup(7, 8), atomically(Cut(b"b", b"c"))),
        *(RecordRegionRestore(SHARDED, each) for each in (region, region + 1, region + 2, 99)),
        *(RecordRegionRestore(b"other", region + 1), RecordRegionRestore(b"missing", region)),
        *(Put(b"k", b"v", USERS), atomically(Get(b"k", 0, 0, USERS)), atomically(ListSpaces())),
        *(Transaction((), (), (Compact(1),)), CreateSpace(b"new", 1, 1), DropSpace(b"new")),
    ]
    for user in ROLES:
        log.append(*log.connect(user).requests(commands))
    nobody = log.connect(b"nobody")
    nobody.do(atomically(ListRegions(b"")))
    nobody.expect(DENIED, atomically(ListRegions(SHARDED)))

    owner = log.connect(b"owner")
    for example, _ in GOLDEN:
        spec = COMMANDS[OPCODES[type(example.command)]]
        if spec.kind is Kind.WRITE and spec.needs_admin:
            in_unused_branch = [Transaction((), (), (example.command,))] if spec.is_nestable else []
            codes = log.append(*owner.requests([example.command, *in_unused_branch]))
            assert set(codes) == {DENIED}


def changes_of_users(log: Log) -> None:
    """The users have revisions of their own, and a change applies to the very next write."""
    operator, anonymous, writer = log.connect(), log.connect(None), log.connect(b"writer")
    put = Put(b"b", b"v")
    operator.do(put, put, put)
    add_users(operator, ROLES)
    operator.expect(ErrorCode.PERMISSION_DENIED, sharded_space(USERS))
    enabling = operator.request(Put(AUTH_ENABLED, b"", USERS))
    codes = log.append(anonymous.request(put), enabling, anonymous.request(put, skip=1))
    assert codes == [ErrorCode.OK, ErrorCode.OK, ErrorCode.UNAUTHENTICATED]
    writer.do(put)
    for damage in (
        Put(ROLE_PREFIX + b"writer", b"?", USERS),
        Put(USER_PREFIX + b"writer", b"?", USERS),
    ):
        assert log.append(operator.request(damage), writer.request(put)) == [ErrorCode.OK, DENIED]
        add_users(operator, ROLES)
    operator.do(atomically(Put(b"k", b"v", USERS), put, Lookup(b"k", 0, 0, USERS)))
    operator.do(Delete(AUTH_ENABLED, USERS), Compact(log.machine.revision))
    anonymous.do(put, atomically(Get(b"k", 2, 0, USERS)))
    operator.do_many([Put(b"k", b"v", USERS)] * USERS_HISTORY)
    oldest = log.machine.users_revision - USERS_HISTORY
    operator.expect(ErrorCode.COMPACTED, atomically(Get(b"k", oldest - 1, 0, USERS)))
    operator.do(atomically(Get(b"k", oldest, 0, USERS)))


def leases(log: Log) -> None:
    """Apart from its owner, whoever may write a lease's keys may use it."""
    operator, anonymous = log.connect(), log.connect(None)
    add_users(operator, ROLES)
    operator.do(sharded_space(), CreateSpace(b"dropped", MUCH, MUCH))
    users = [log.connect(user) for user in (b"reader", b"writer", b"both", b"admin")]
    _, writer, *_ = users
    attachments: list[list[Command]] = [
        [],
        [put_leased(b"b", 1)],
        [put_leased(b"a", 1), put_leased(b"b", 1)],
        [put_leased(b"b", 1), put_leased(b"x", 1)],
        [PinLease(1, b"b", SHARDED)],
        [PinLease(1, b"b", SHARDED), PinLease(1, b"m", SHARDED)],
        [PinLease(1, b"a", SHARDED), PinLease(1, b"b", SHARDED)],
        [PinLease(1, b"x", SHARDED)],
    ]
    # The last command fails each attempt that gets so far, so that all start from the same state.
    uses = Renew((1,)), Revoke(1), put_leased(b"c", 1), PinLease(1, b"b", SHARDED), TimeToLive(1)
    attempts = [atomically(use, put_leased(b"b", 99)) for use in uses]
    attempts += [atomically(use) for use in uses]
    for owner in anonymous, log.connect(b"owner"), writer:
        for attach in attachments:
            for user in users:
                log.append(
                    operator.request(atomically(Delete(AUTH_ENABLED, USERS), Revoke(1))),
                    owner.request(Grant(1, MUCH)),
                    operator.request(*attach, Put(AUTH_ENABLED, b"", USERS), skip=1),
                    *user.requests(attempts, skip=int(user is owner)),
                )
    writer.expect(DENIED, PinLease(99, b"x", SHARDED))

    operator.do(Grant(2, MUCH), put_leased(b"x", 2, space=b"dropped"), DropSpace(b"dropped"))
    operator.do_many(put_leased(key, 2) for key in numbered(b"b", RENEWAL_KEYS_MAX - 1))
    writer.do(Renew((2,)), put_leased(b"c", 2))
    writer.expect(DENIED, Renew((2,)))
    writer.do(Revoke(2))


SCRIPTS = keys, administration, changes_of_users, leases
