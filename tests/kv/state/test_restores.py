"""Who may write what while a cluster is closed for a restore, and who may record one."""

from itertools import count
from typing import Any

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.admin import begin_restore, record_restore
from kvorum.kv.commands import encode
from kvorum.kv.commands.audit import RecordRegionRestore
from kvorum.kv.commands.command import Name
from kvorum.messages.access import (
    ADMIN,
    AUTH_ENABLED,
    OPERATOR,
    READ,
    ROLE_PREFIX,
    USER_PREFIX,
    USERS,
    WRITE,
    Permission,
    User,
    encode_role,
    encode_user,
)
from kvorum.messages.client import ErrorResponse
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import RESTORE_SESSION_BITS
from kvorum.messages.payload import SessionOpen, SessionWrite
from tests.kv.server.sharded import CATALOG, ELSEWHERE, RECORD, SPACE
from tests.kv.state.conftest import FAR_FUTURE, apply

FINGERPRINT = 5
SESSIONS = count(100)
PUT = op.in_space(USERS, op.put("user/eve", "record"))
WRITES: list[op.Request[Any]] = [
    op.create_space(USERS),
    PUT,
    op.in_space(USERS, op.delete("user/eve")),
    op.in_space(USERS, op.create("user/eve", "record")),
    op.txn(then=[op.txn(then=[PUT, PUT])]),
]


def run(machine, request, user=None, fingerprint=0):
    """Apply a write in a new session, and return its code."""
    session = fingerprint << RESTORE_SESSION_BITS | next(SESSIONS)
    write = SessionWrite(session, 1, 1, (encode(request.command),), user)
    _, response = apply(machine, SessionOpen(session, FAR_FUTURE, user), write)
    if isinstance(response, ErrorResponse):
        return response.code
    ((_, _, results),) = response.batches
    return results[0].code if results else ErrorCode.OK


def add_user(machine, name, permission):
    run(machine, op.create_space(USERS))
    role = op.put(ROLE_PREFIX + name, encode_role((permission,)))
    user = op.put(USER_PREFIX + name, encode_user(User("", (), (name,))))
    assert run(machine, op.in_space(USERS, op.txn(then=[role, user]))) == ErrorCode.OK


@pytest.mark.parametrize("fingerprint", [0, FINGERPRINT])
def test_only_the_restore_and_administrators_write_users(machine, fingerprint):
    add_user(machine, b"root", Permission(ADMIN, None))
    add_user(machine, b"ann", Permission(READ | WRITE, None))
    run(machine, begin_restore(fingerprint, 1))

    def codes(user, session_prefix=0):
        return {run(machine, request, user, session_prefix) for request in WRITES}

    assert codes(None) == codes(b"ann") == codes(None, FINGERPRINT + 1) == {ErrorCode.IMPORTING}
    assert codes(b"root") == codes(OPERATOR) == {ErrorCode.OK}
    assert codes(None, FINGERPRINT) == {ErrorCode.OK if fingerprint else ErrorCode.IMPORTING}


def test_a_finished_restore_can_begin_again_in_a_transaction(machine):
    begin = begin_restore(FINGERPRINT, 1)
    for request in op.create_space(USERS), begin, record_restore(FINGERPRINT, 1, is_finished=True):
        assert run(machine, request, None, FINGERPRINT) == ErrorCode.OK

    for late in op.txn(then=[PUT]), op.txn([op.version("k") == 1], [begin], [PUT]), op.txn():
        assert run(machine, late, None, FINGERPRINT) == ErrorCode.NOT_EMPTY
    assert run(machine, op.txn(then=[begin, PUT]), None, FINGERPRINT) == ErrorCode.OK
    assert machine.catalog.backups.is_restoring


@pytest.mark.parametrize(
    ("permission", "allowed"),
    [
        (Permission(READ, None), []),
        (Permission(WRITE, SPACE, b"a", b"b"), []),
        (Permission(WRITE, SPACE, RECORD.start, RECORD.end), [RECORD.id]),
        (Permission(WRITE, SPACE), [RECORD.id, ELSEWHERE.id, 999]),
    ],
)
def test_recording_a_regions_restore_needs_write_access(machine, permission, allowed):
    add_user(machine, b"ann", permission)
    run(machine, op.in_space(USERS, op.put(AUTH_ENABLED, b"")))
    machine.catalog = machine.catalog._replace(regions=CATALOG)

    for region in RECORD.id, ELSEWHERE.id, 999:
        code = run(machine, op.Request(RecordRegionRestore(Name(SPACE), region)), b"ann")
        assert code == (ErrorCode.OK if region in allowed else ErrorCode.PERMISSION_DENIED)
