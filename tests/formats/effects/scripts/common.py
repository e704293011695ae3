"""Shorthands that several scripts use.

The scripts pass plain bytes for types such as `Key`. The recorder validates each command instead.
"""

# mypy: disable-error-code="arg-type"

from kvorum.kv.commands.command import Command
from kvorum.kv.commands.put import Put, PutWithOptions
from kvorum.kv.commands.regions import CreateShardedSpace, PlaceRegion
from kvorum.kv.commands.spaces import CreateSpace
from kvorum.kv.commands.transaction import Compare, Transaction
from kvorum.messages import access
from kvorum.messages.access import USERS, Permission
from kvorum.messages.peer import Membership
from kvorum.messages.regions import RegionRecord
from tests.formats.effects.recorder import Client, Log

EQUAL, NOT_EQUAL, LESS, GREATER = range(4)
MUCH = 2**40
"""A history, a size or a TTL that is never reached."""

SHARDED = b"sharded"


def atomically(*commands: Command) -> Transaction:
    return Transaction((), commands, ())


def compare(key: bytes, target: int, relation: int, operand: object, space=None) -> Compare:
    return Compare(target, relation, key, key + b"\0", operand, space)


def put_leased(key: bytes, lease: int, value: bytes = b"v", space=None) -> PutWithOptions:
    return PutWithOptions(key, value, lease, 0, 0, space)


def put_expiring(key: bytes, ttl_ms: int, space=None) -> PutWithOptions:
    return PutWithOptions(key, b"v", 0, ttl_ms, 0, space)


def numbered(prefix: bytes, count: int) -> list[bytes]:
    return [b"%s%05d" % (prefix, number) for number in range(count)]


def add_users(operator: Client, users: dict[bytes, tuple[Permission, ...]]) -> None:
    """Give each user a role of the same name."""
    puts = []
    for name, permissions in users.items():
        user = access.encode_user(access.User("", (), (name,)))
        puts.append(Put(access.USER_PREFIX + name, user, USERS))
        puts.append(Put(access.ROLE_PREFIX + name, access.encode_role(permissions), USERS))
    operator.do_many([CreateSpace(USERS, MUCH, 1), *puts])


def enable_auth(operator: Client) -> None:
    operator.do(Put(access.AUTH_ENABLED, b"", USERS))


def with_nodes(system: Log, count: int) -> Client:
    """Make the nodes from 1 to `count` voters, and return the operator's session."""
    system.reconfigure(Membership(tuple(range(1, count + 1))))
    return system.connect()


def sharded_space(name: bytes = SHARDED, revision: int = 0) -> CreateShardedSpace:
    return CreateShardedSpace(name, MUCH, MUCH, b"/", 3, 1, revision)


def place_space(operator: Client, name: bytes = SHARDED, nodes=(1, 2, 3)) -> int:
    """Create a sharded space on these nodes, and return the ID of its region."""
    operator.do(sharded_space(name))
    region = operator.log.machine.catalog.regions.last_region
    operator.do(PlaceRegion(region, nodes))
    return region


def record_of(system: Log, region: int) -> RegionRecord:
    return system.machine.catalog.regions.regions[region]
