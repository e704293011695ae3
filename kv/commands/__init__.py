"""The commands that clients can run, and the table that gives each its opcode and properties.

On the wire and in the log, a command is an *operation*: the plain tuple `(opcode, *fields)`.
docs/adding-an-operation.md explains how to add one.
"""

from collections.abc import Iterator
from enum import Enum, auto
from typing import Any, NamedTuple

from ...messages.client import Operation
from ...messages.payload import UnsupportedFeatureLevel
from .alarms import ListAlarms, SetAlarm
from .audit import RecordDenial, RecordExport, RecordRecovery, RecordRegionRestore
from .backups import (
    Cut,
    GetBackupRecord,
    RecordBackup,
    RecordRestore,
    ReissueLeases,
    RestoreLease,
    SkipIds,
)
from .command import Command, Noop
from .compact import Compact, RaiseRevision
from .delete import Delete, DeleteRange
from .get import Get, Lookup
from .imports import BeginImport, FinishImport, HashImport, ImportEvent, ImportKey, ImportLease
from .increment import Increment
from .leases import Grant, ListLeases, Renew, Revoke, TimeToLive
from .members import MoveLeader, RemoveMember, SetLearner, SetMember, SetOutage
from .pins import DeletePinned, ListPinned, PinLease, PutPinned
from .put import Append, Put, PutWithOptions
from .regions import (
    AdvanceRegion,
    CancelMove,
    CreateShardedSpace,
    DropPeer,
    DropRegion,
    ListRegions,
    MergeRegions,
    MovePeer,
    PlaceRegion,
    RecoverRegion,
    Seal,
    SetClosed,
    SetRegionLeader,
    SetSpaceFull,
    SplitRegion,
    StartMerge,
)
from .scan import Count, Scan
from .sequences import DeleteFirst, MoveFirst, PutStamped
from .spaces import CreateSpace, DropSpace, ListSpaces
from .transaction import UNCHANGED, Compare, Transaction
from .ttl import Clock, Expire, Ttl, WallClock
from .two_phase import Decide, Finish, GetEpoch, GetFinished, HandleNotice, Prepare
from .watch import Changes

FEATURE_LEVEL = 2
"""The highest feature level this version supports. New commands or semantics raise it."""

OPCODE, SUBJECT, SPACE = 0, 1, -1
"""The indexes of the fields that route an operation. `decode` names all of them.

The subject is a single-key command's key, or the leases of a renewal. A command that takes a space
has it last.
"""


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


LARGE_RESULTS_MAX = 16

LIGHT_TXN_SIZE_MAX = 8
"""A transaction is heavy if it has more compares and commands than this, or touches a range."""


class Spec(NamedTuple):
    """Static metadata about a command type, such as its cost and whether it reads or writes."""

    command: type[Command]
    kind: Kind
    cost: Cost = Cost.LIGHT
    single_key: bool = False  # its first field is the only key it touches
    adds_data: bool = False  # a full store runs it only as when_full.py says
    on_full_disk: bool = False  # it frees space, or an operator needs it to do so
    feature_level: int = 1
    needs_admin: bool = False  # it calls `Txn.admin`, so other users' attempts need not be logged


COMMANDS: dict[int, Spec] = {
    0: Spec(Noop, Kind.WRITE, on_full_disk=True),
    1: Spec(Put, Kind.WRITE, single_key=True, adds_data=True),
    2: Spec(Append, Kind.WRITE, single_key=True, adds_data=True),
    3: Spec(Delete, Kind.WRITE, single_key=True, on_full_disk=True),
    4: Spec(Increment, Kind.WRITE, single_key=True, adds_data=True),
    5: Spec(Compact, Kind.WRITE, on_full_disk=True, needs_admin=True),
    6: Spec(CreateSpace, Kind.WRITE, needs_admin=True),
    7: Spec(DropSpace, Kind.WRITE, on_full_disk=True, needs_admin=True),
    8: Spec(Grant, Kind.WRITE, adds_data=True),
    9: Spec(Renew, Kind.WRITE, on_full_disk=True),
    10: Spec(PutWithOptions, Kind.WRITE, single_key=True, adds_data=True),
    11: Spec(SetMember, Kind.WRITE, on_full_disk=True, needs_admin=True),
    12: Spec(RemoveMember, Kind.WRITE, on_full_disk=True, needs_admin=True),
    13: Spec(MoveLeader, Kind.WRITE, on_full_disk=True, needs_admin=True),
    14: Spec(RaiseRevision, Kind.WRITE, needs_admin=True),
    15: Spec(SetLearner, Kind.WRITE, on_full_disk=True, needs_admin=True),
    16: Spec(Transaction, Kind.WRITE),  # its other properties follow from what it contains
    17: Spec(DeleteRange, Kind.WRITE, Cost.HEAVY, on_full_disk=True),
    18: Spec(Revoke, Kind.WRITE, Cost.HEAVY, on_full_disk=True),
    19: Spec(SetAlarm, Kind.WRITE, on_full_disk=True, needs_admin=True),
    20: Spec(Get, Kind.READ, single_key=True, on_full_disk=True),
    21: Spec(Lookup, Kind.READ, single_key=True, on_full_disk=True),
    22: Spec(Scan, Kind.READ, Cost.HEAVY, on_full_disk=True),
    23: Spec(Count, Kind.READ, Cost.HEAVY, on_full_disk=True),
    24: Spec(Changes, Kind.WATCH, Cost.HEAVY),
    25: Spec(ListSpaces, Kind.READ, on_full_disk=True),
    26: Spec(TimeToLive, Kind.READ, Cost.HEAVY, on_full_disk=True),
    27: Spec(ListLeases, Kind.READ, Cost.HEAVY, on_full_disk=True),
    28: Spec(ListAlarms, Kind.READ, on_full_disk=True),
    29: Spec(Expire, Kind.WRITE, single_key=True, adds_data=True),
    30: Spec(Ttl, Kind.READ, single_key=True, on_full_disk=True),
    31: Spec(Clock, Kind.READ, on_full_disk=True),
    32: Spec(CreateShardedSpace, Kind.WRITE, needs_admin=True),
    33: Spec(ListRegions, Kind.READ, Cost.HEAVY, on_full_disk=True),
    34: Spec(SplitRegion, Kind.WRITE, needs_admin=True),
    35: Spec(MovePeer, Kind.WRITE, on_full_disk=True, needs_admin=True),
    36: Spec(SetRegionLeader, Kind.WRITE, on_full_disk=True, needs_admin=True),
    37: Spec(RecoverRegion, Kind.WRITE, on_full_disk=True, needs_admin=True),
    38: Spec(PlaceRegion, Kind.WRITE, on_full_disk=True, needs_admin=True),
    39: Spec(AdvanceRegion, Kind.WRITE, on_full_disk=True, needs_admin=True),
    40: Spec(DropPeer, Kind.WRITE, on_full_disk=True, needs_admin=True),
    41: Spec(DropRegion, Kind.WRITE, on_full_disk=True, needs_admin=True),
    42: Spec(SetSpaceFull, Kind.WRITE, on_full_disk=True, needs_admin=True),
    43: Spec(Seal, Kind.WRITE, on_full_disk=True, needs_admin=True),
    44: Spec(RecordBackup, Kind.WRITE, on_full_disk=True),
    45: Spec(RecordRestore, Kind.WRITE, needs_admin=True),
    46: Spec(GetBackupRecord, Kind.READ, on_full_disk=True),
    47: Spec(SetOutage, Kind.WRITE, on_full_disk=True, needs_admin=True),
    48: Spec(CancelMove, Kind.WRITE, on_full_disk=True, needs_admin=True),
    49: Spec(MoveFirst, Kind.WRITE, Cost.HEAVY, adds_data=True),
    50: Spec(WallClock, Kind.READ, on_full_disk=True),
    51: Spec(BeginImport, Kind.WRITE, needs_admin=True),
    52: Spec(ImportLease, Kind.WRITE, adds_data=True, needs_admin=True),
    53: Spec(ImportKey, Kind.WRITE, adds_data=True, needs_admin=True),
    54: Spec(HashImport, Kind.READ, Cost.HEAVY, on_full_disk=True, needs_admin=True),
    55: Spec(FinishImport, Kind.WRITE, needs_admin=True),
    56: Spec(ImportEvent, Kind.WRITE, adds_data=True, needs_admin=True),
    57: Spec(PutStamped, Kind.WRITE, Cost.HEAVY, adds_data=True),
    58: Spec(DeleteFirst, Kind.WRITE, Cost.HEAVY, on_full_disk=True),
    62: Spec(RecordExport, Kind.WRITE, Cost.HEAVY, on_full_disk=True),
    63: Spec(RecordRegionRestore, Kind.WRITE),
    64: Spec(RecordRecovery, Kind.WRITE, needs_admin=True),
    65: Spec(RecordDenial, Kind.READ, on_full_disk=True),
    66: Spec(MergeRegions, Kind.WRITE, needs_admin=True),
    67: Spec(StartMerge, Kind.WRITE, needs_admin=True),
    68: Spec(SetClosed, Kind.WRITE, on_full_disk=True, needs_admin=True),
    70: Spec(Prepare, Kind.WRITE, Cost.HEAVY),  # its other properties follow from its part
    71: Spec(Decide, Kind.WRITE, Cost.HEAVY),  # likewise
    72: Spec(Finish, Kind.WRITE, Cost.LARGE_RESULT, on_full_disk=True),
    73: Spec(HandleNotice, Kind.WRITE, on_full_disk=True, needs_admin=True),
    74: Spec(GetEpoch, Kind.READ, on_full_disk=True),
    75: Spec(GetFinished, Kind.READ, on_full_disk=True),
    76: Spec(Cut, Kind.READ, Cost.HEAVY, on_full_disk=True),
    80: Spec(PinLease, Kind.WRITE, adds_data=True),
    81: Spec(PutPinned, Kind.WRITE, single_key=True, adds_data=True),
    82: Spec(DeletePinned, Kind.WRITE, Cost.HEAVY, on_full_disk=True, needs_admin=True),
    83: Spec(ListPinned, Kind.READ, Cost.HEAVY, on_full_disk=True),
    90: Spec(RestoreLease, Kind.WRITE, adds_data=True, needs_admin=True),
    91: Spec(SkipIds, Kind.WRITE, needs_admin=True),
    92: Spec(ReissueLeases, Kind.WRITE, Cost.HEAVY, needs_admin=True),
}
"""All commands by opcode. Opcodes are part of the wire and log formats: never reuse one."""

AUDITED: dict[type, tuple[str, ...]] = {
    CreateSpace: ("space.create", "name"),
    CreateShardedSpace: ("space.create", "name", "replicas"),
    DropSpace: ("space.drop", "name"),
    SetMember: ("member.set", "node", "name", "client", "peer", "is_new", "force"),
    SetLearner: ("member.set_learner", "node", "name", "client", "peer", "is_new", "force"),
    RemoveMember: ("member.remove", "node", "force"),
    SetOutage: ("member.outage", "node", "active", "force"),
    MoveLeader: ("member.move_leader", "node"),
    RecordBackup: ("backup.create",),
    RecordRestore: ("backup.restore", "revision", "is_finished"),
    RecordRegionRestore: ("backup.restore_region", "name", "region"),
    RecordExport: ("backup.etcd_snapshot", "revision"),
    BeginImport: ("import.begin", "revision"),
    FinishImport: ("import.finish",),
    RecordRecovery: ("cluster.recover", "node"),
    RecoverRegion: ("region.recover", "region", "node", "is_empty"),
}
"""The writes that the audit log records, unless they return False: the action, then the fields."""

OPCODES = {spec.command: opcode for opcode, spec in COMMANDS.items()}

PUT, TRANSACTION = OPCODES[Put], OPCODES[Transaction]

PART_OPCODES = frozenset({OPCODES[Prepare], OPCODES[Decide]})
"""The commands whose last field, at the index PART, is a transaction."""

PART = -1
TWO_PHASE_OPCODES = PART_OPCODES | {
    OPCODES[each] for each in (Finish, HandleNotice, GetEpoch, GetFinished)
}

_HISTORICAL_OPCODES = {OPCODES[command] for command in (Get, Lookup, Scan, Count, Cut)}

_new: Any = tuple.__new__  # three times as fast as calling a NamedTuple class


def encode(command: Command) -> Operation:
    """Convert a command object to an operation: the tuple form that is sent and logged."""
    if type(command) is Prepare or type(command) is Decide:
        return OPCODES[type(command)], *command[:PART], encode(command.part)
    if type(command) is not Transaction:
        return OPCODES[type(command)], *command
    compares, then, otherwise = command
    branches = tuple(map(encode, then)), tuple(map(encode, otherwise))
    return TRANSACTION, tuple(map(tuple, compares)), *branches


def decode(operation: Operation) -> Command:
    """Convert an operation (a validated tuple that starts with an opcode) to a command object.

    Raises:
        UnsupportedFeatureLevel: Only a newer version knows the opcode.
    """
    opcode = operation[OPCODE]
    if opcode == TRANSACTION:
        _, compares, then, otherwise = operation
        branches = tuple(map(decode, then)), tuple(map(decode, otherwise))
        return Transaction(tuple([_new(Compare, compare) for compare in compares]), *branches)
    if opcode not in COMMANDS:
        raise UnsupportedFeatureLevel(f"unknown opcode {opcode}; upgrade this node")
    if opcode in PART_OPCODES:
        operation = *operation[:PART], decode(operation[PART])
    command: Command = _new(COMMANDS[opcode].command, operation[1:])
    return command


def is_write(operation: Operation) -> bool:
    """Return whether the operation is a write, which must be replicated through the Raft log."""
    return COMMANDS[operation[OPCODE]].kind is Kind.WRITE


def is_read_only(command: Command) -> bool:
    """Return whether a command is a read, or a transaction that has only reads in all branches."""
    if type(command) is Transaction:
        return all(map(is_read_only, (*command.then, *command.otherwise)))
    return COMMANDS[OPCODES[type(command)]].kind is Kind.READ


def revision_of(read: Operation) -> int:
    """Return the newest revision that a validated read needs, or 0 if it reads the current state.

    This is normally the read's `revision`. A read with a nonzero `offset` also sees the first
    `offset` changes of `revision + 1`, so it needs that revision.
    """
    if read[OPCODE] not in _HISTORICAL_OPCODES:
        return 0
    command: Any = decode(read)
    return command.revision + bool(command.offset) if command.revision else 0


def specs_in(operation: Operation) -> Iterator[Spec]:
    """Yield the spec (static metadata) of the operation's command.

    For a transaction, yield the spec of each command in both branches instead.
    """
    return (COMMANDS[each[OPCODE]] for each in operations_in(operation))


def operations_in(operation: Operation) -> Iterator[Operation]:
    """Yield the operation itself or, for a transaction, those in both of its branches."""
    if operation[OPCODE] in PART_OPCODES:
        operation = operation[PART]
    if operation[OPCODE] != TRANSACTION:
        yield operation
        return
    _, _, then, otherwise = operation
    for nested in (*then, *otherwise):
        yield from operations_in(nested)


def cost_of(operation: Operation) -> Cost:
    """Return an operation's cost class, which limits how many of them a request may contain.

    The operation must have been validated. A read with an unknown opcode counts as LIGHT.
    """
    if operation[OPCODE] != TRANSACTION:
        spec = COMMANDS.get(operation[OPCODE])
        return spec.cost if spec else Cost.LIGHT
    _, compares, then, otherwise = operation
    if len(compares) + len(then) + len(otherwise) > LIGHT_TXN_SIZE_MAX:
        return Cost.HEAVY
    for target, _, start, end, _, _ in compares:
        if target == UNCHANGED or end != start + b"\0":
            return Cost.HEAVY
    cost = Cost.LIGHT
    for nested in (*then, *otherwise):
        spec = COMMANDS[nested[OPCODE]]
        if not spec.single_key:
            return Cost.HEAVY
        if spec.kind is Kind.READ:
            cost = Cost.LARGE_RESULT
    return cost
