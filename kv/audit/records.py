"""Audit records, and how commands and changes to users are described in them."""

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from ...messages import access
from ...messages.client import Operation
from ...messages.codec import CodecError
from ...messages.errors import ErrorCode
from ..commands import COMMANDS, OPCODE, OPCODES, decode
from ..commands.command import Command
from ..commands.spans import spans_of
from ..commands.transaction import BranchResult, PutMany, Transaction
from ..commands.two_phase import Decide, Vote
from ..commands.watch import Changes

TEXT_BYTES_MAX, LIST_LENGTH_MAX = 128, 32
"""Longer names and lists are truncated, which bounds the size of a record."""

CLUSTER = "cluster"
"""The actor of a change that no client requested."""

Details = Mapping[str, object]

Action = tuple[str, Details]

_ACCESS = {access.READ: "read", access.WRITE: "write", access.ADMIN: "admin"}
_OUTCOMES = {int(code): code.name.lower() for code in ErrorCode}


class AuditRecord(NamedTuple):
    """Who did or attempted what. It must never contain a secret, a digest or a stored value."""

    actor: str
    source: str  # an IP address; empty if unknown
    action: str
    details: Details
    outcome: str = "ok"
    time_ms: int = 0  # Unix time; 0 for the time at which the record is written
    id: str = ""  # of a replicated change; it is the same on every node
    attempts: int = 0  # how many requests a rate-limited record stands for


def actor_of(user: bytes | None) -> str:
    """Name a client. The prefix keeps a user called "operator" from passing for the operator."""
    if user is None:
        return "anonymous"
    return "operator" if user == access.OPERATOR else f"user:{text(user)}"


def outcome_of(code: int) -> str:
    return _OUTCOMES.get(code, "failed")


def text(name: bytes) -> str:
    """Decode and truncate a name that a client chose."""
    shown = name[:TEXT_BYTES_MAX].decode(errors="backslashreplace")
    return shown if len(name) <= TEXT_BYTES_MAX else f"{shown}... ({len(name)} bytes)"


def describe_executed(command: Command, result: object) -> Iterator[Action]:
    """Describe the audited commands that took effect, including those inside a transaction."""
    if type(command) is Transaction:
        assert isinstance(result, tuple)
        outcome = BranchResult(*result)
        branch = command.then if outcome.succeeded else command.otherwise
        for nested, its_result in zip(branch, outcome.results, strict=True):
            yield from describe_executed(nested, its_result)
    elif type(command) is Decide and isinstance(result, Vote) and result.result:
        yield from describe_executed(command.part, result.result)
    elif COMMANDS[OPCODES[type(command)]].audit and result is not False:
        yield _describe_audited(command)


def describe_attempt(operation: Operation) -> Action:
    """Describe a validated operation that was refused, by its first key if it has any."""
    if operation[OPCODE] not in COMMANDS:
        return "read", {}
    spec = COMMANDS[operation[OPCODE]]
    kind = Transaction if spec.command is PutMany else spec.command
    if spec.audit:
        return _describe_audited(decode(operation))
    action = "watch" if kind is Changes else re.sub(r"\B([A-Z])", r"_\1", kind.__name__).lower()
    for space, (start, _), _ in spans_of(operation):
        if space is not None:
            return action, {"space": text(space), "key": text(start)}
    return action, {}


def describe_users_change(key: bytes, old: bytes | None, new: bytes | None) -> Action:
    """Describe a change to a key of the users space. A value of None is a missing key."""
    try:
        if key.startswith(access.USER_PREFIX):
            verb, details = _user_change(old, new)
            return f"user.{verb}", {"name": text(key.removeprefix(access.USER_PREFIX)), **details}
        if key.startswith(access.ROLE_PREFIX):
            verb, details = _role_change(old, new)
            return f"role.{verb}", {"name": text(key.removeprefix(access.ROLE_PREFIX)), **details}
    except CodecError:
        pass  # an administrator can store anything here
    return "users.delete" if new is None else "users.put", {"key": text(key)}


def _describe_audited(command: Command) -> Action:
    action, *names = COMMANDS[OPCODES[type(command)]].audit
    fields = {name: getattr(command, name) for name in names}
    return action, {name: text(v) if isinstance(v, bytes) else v for name, v in fields.items()}


def _user_change(old: bytes | None, new: bytes | None) -> Action:
    # Fingerprints are left out: that of a password would allow guessing it offline.
    if new is None:
        return "delete", {}
    after = access.decode_user(new)
    if old is None:
        return "add", _difference(set(), set(map(text, after.roles)))
    before = access.decode_user(old)
    roles = _difference(set(map(text, before.roles)), set(map(text, after.roles)))
    old_keys, new_keys = set(before.digests), set(after.digests)
    if old_keys == new_keys:
        return _verb(roles, "role"), roles
    if old_keys < new_keys:
        return "add_key", roles
    return "revoke_key" if new_keys < old_keys else "passwd", roles


def _role_change(old: bytes | None, new: bytes | None) -> Action:
    if new is None:
        return "delete", {}
    if old is None:
        return "add", _difference(set(), _permissions(new))
    permissions = _difference(_permissions(old), _permissions(new))
    return _verb(permissions, "permission"), permissions


def _permissions(role: bytes) -> set[str]:
    described = set()
    for actions, space, start, end in access.decode_role(role):
        names = "+".join(name for bit, name in _ACCESS.items() if actions & bit)
        keys = f" [{text(start)!r}, {text(end)!r})" if start or end else ""
        described.add(names + keys + ("" if space is None else f" in space {text(space)!r}"))
    return described


def _difference(old: set[str], new: set[str]) -> Details:
    lists = {"granted": sorted(new - old), "revoked": sorted(old - new)}
    for items in lists.values():
        if len(items) > LIST_LENGTH_MAX:
            items[LIST_LENGTH_MAX:] = [f"... ({len(items)} in all)"]
    return {name: items for name, items in lists.items() if items}


def _verb(difference: Details, noun: str) -> str:
    if "granted" in difference:
        return f"grant_{noun}"
    return f"revoke_{noun}" if difference else "update"
