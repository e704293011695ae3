"""How a command declares its opcode, its keys and its other properties.

Validation, authorization, routing and the rules for a full store are derived from these
declarations. Replicas also consult them when they apply the log, so changing one may need a new
feature level.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import Any, NamedTuple

from ...messages.access import READ, WRITE
from ...messages.history import KeyRange
from .command import Command, SpaceName

Condition = Callable[[Any], bool]
"""A property that depends on a command's arguments. It is called with the command."""

Fields = tuple[Any, ...]
"""A compound result as it travels on the wire. Only the result's own type reads its positions."""


def always(_command: Command) -> bool:
    """The condition that holds for any arguments."""
    return True


def never(_command: Command) -> bool:
    """The condition that holds for no arguments."""
    return False


class Kind(Enum):
    """Whether a command is a write, a read, or a watch (a read that may wait for a change)."""

    WRITE = auto()  # replicated through the log
    READ = auto()  # answered from one replica's state
    WATCH = auto()  # a read that may wait for a change, and cannot be part of a transaction


class Cost(Enum):
    """How expensive a command is, which limits how many such commands one request may contain."""

    LIGHT = auto()  # as many as a request may have
    LARGE_RESULT = auto()  # LARGE_RESULTS_MAX, because the session has to keep their results
    HEAVY = auto()  # only one, because it may visit any number of keys


class Scope(Enum):
    """Which keys a command touches, and therefore which regions run it."""

    KEY = auto()  # its field `key`
    KEYS = auto()  # each one in its field `keys`
    RANGE = auto()  # `[start, end)`, which the clerk divides among the regions that hold it
    PAGE = auto()  # `[start, end)`, but only as far as the region that holds `start` reaches
    SHARD = auto()  # the ranges in its `accesses`, which must all have the same shard key
    SPACE = auto()  # a whole space, which must be in one region
    NESTED = auto()  # those of the compares and commands that it contains
    REGION = auto()  # it names no keys, and any region can run it
    CLUSTER = auto()  # it names no space, and clients can send it only to the system region


KEY_FIELDS: dict[Scope, tuple[str, ...]] = {
    Scope.KEY: ("key",),
    Scope.KEYS: ("keys",),
    Scope.RANGE: ("start", "end"),
    Scope.PAGE: ("start", "end"),
    Scope.SHARD: (),
    Scope.SPACE: (),
}
"""The scopes within one space, and the first fields of their commands. The last one is `space`."""


class Access(NamedTuple):
    """Keys that a command reads or writes, and for which its user needs permission."""

    action: int  # READ or WRITE
    space: bytes | None
    keys: KeyRange


class Spec(NamedTuple):
    """The declaration of a command type."""

    command: type[Command]
    kind: Kind
    scope: Scope
    cost: Cost = Cost.LIGHT
    feature_level: int = 1
    reads_live_state: bool = False  # every read must declare it; see `declare`
    reads_history: bool = False  # it reads at its fields `revision` and `offset`
    runs_while_paused: bool = False  # see kv/region/pauses.py
    decode_result: Callable[[Fields], object] | None = None  # names a compound result's fields

    # Permissions and administration
    also_reads: bool = False  # a write that needs permission to read its keys, too
    needs_admin: bool = False  # it calls `Txn.admin`, so other users' attempts need not be logged
    is_internal: Condition = never  # only nodes may propose it, so the client port refuses it
    changes_members: bool = False
    audit: tuple[str, ...] = ()  # the action and the fields to record, unless it returns False

    # In a transaction
    is_nestable: bool = True  # a transaction may contain it
    returns_revision: bool = False  # its result is the transaction's revision
    is_deferrable: bool = False  # if its result is too large, the client can repeat it later
    pays_for_range: bool = False  # seeking to `[start, end)` counts towards the bound in work.py
    pays_for_keys: bool = True  # False if it only deletes keys, or the request carries each one

    # In a full store (when_full.py)
    on_full_disk: bool = False  # it frees space, or an operator needs it to do so
    adds_data: bool = False
    makes_room: bool = False  # it deletes keys, so the same write may try to add others
    is_leased: Condition = never  # what it adds is a lease, or ends with one
    refuses_headroom: Condition = never  # it asks to fail, along with its transaction
    rewrites: Condition = never  # it may store values that it does not carry

    # In a sharded space
    is_two_phase: bool = False  # it is a step of a transaction across regions
    needs_pin: Condition = never  # it attaches a key to a lease without a pin
    needs_common_revision: Condition = never  # its range must have one revision counter


COMMANDS: dict[int, Spec] = {}
"""All commands by opcode. Opcodes are part of the wire and log formats: never reuse one."""

OPCODES: dict[type[Command], int] = {}


def declare[CommandType: type[Command]](
    opcode: int,
    kind: Kind,
    scope: Scope,
    **properties: Any,  # noqa: ANN401 - the optional fields of `Spec`
) -> Callable[[CommandType], CommandType]:
    """Return a class decorator that registers a command. `properties` are fields of `Spec`.

    A read must declare `reads_live_state`. Writes are applied while a read is paused, and its view
    hides their effects on the keys, the catalog and the replicated clock. Everything else, such as
    leases, is *live state*: the read sees its latest version. Such a read pauses only after a whole
    slice, so keep its work below that, for example by returning pages.

    Raises:
        TypeError: The opcode is taken, the command's fields do not match its scope, or a read does
            not declare `reads_live_state`.
    """

    def register(command: CommandType) -> CommandType:
        if opcode in COMMANDS:
            owner = COMMANDS[opcode].command.__name__
            raise TypeError(f"opcode {opcode} belongs to {owner}; choose an unused one")
        _check_scope(command, scope)
        if kind is Kind.READ and "reads_live_state" not in properties:
            raise TypeError(f"{command.__name__} is a read, so it must declare `reads_live_state`")
        COMMANDS[opcode] = Spec(command, kind, scope, **properties)
        OPCODES[command] = opcode
        return command

    return register


def _check_scope(command: type[Any], scope: Scope) -> None:
    name = command.__name__
    fields = command._fields
    if scope not in KEY_FIELDS:
        if "space" in fields or SpaceName in command.__annotations__.values():
            raise TypeError(f"{name} takes a space, so declare its keys instead of {scope}")
        return
    first = KEY_FIELDS[scope]
    if fields[: len(first)] != first or fields[-1:] != ("space",):
        expected = ", ".join((*first, "...", "space"))
        raise TypeError(f"{name} has {scope}, so its fields must be ({expected})")
    if scope is Scope.SHARD and not hasattr(command, "accesses"):
        raise TypeError(f"{name} has {scope}, so it must list its keys in `accesses`")


def opcodes_where(condition: Callable[[Spec], object]) -> frozenset[int]:
    """Return the opcodes of the commands whose declaration meets a condition."""
    return frozenset(opcode for opcode, spec in COMMANDS.items() if condition(spec))


def accesses_of(command: Any) -> tuple[Access, ...]:  # noqa: ANN401 - any command
    """Return what a command reads and writes, apart from the commands that it contains.

    This follows from its kind and scope, unless the command has an `accesses` property.
    """
    spec = COMMANDS[OPCODES[type(command)]]
    if hasattr(type(command), "accesses"):
        return tuple(command.accesses)
    if spec.scope not in KEY_FIELDS:
        return ()
    if spec.scope is Scope.KEY:
        keys = command.key, command.key + b"\0"
    elif spec.scope is Scope.SPACE:
        keys = b"", b""
    else:
        keys = command.start, command.end
    access = Access(WRITE if spec.kind is Kind.WRITE else READ, command.space, keys)
    if spec.also_reads:
        return access, Access(READ, command.space, keys)
    return (access,)
