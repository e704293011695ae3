"""Authenticates connections, and validates requests before they reach a region."""

from collections import Counter
from collections.abc import Mapping
from typing import Any, cast

from ...messages.access import OPERATOR, PASSWORD_BYTES, SALT_DIGITS, digest_of, matches_any
from ...messages.client import (
    RENEW,
    STALE,
    ErrorResponse,
    Forward,
    Login,
    LoginResponse,
    OpenSession,
    OpenWatch,
    Operation,
    ReadRequest,
    WriteRequest,
)
from ...messages.codec import CodecError
from ...messages.errors import ErrorCode
from ...messages.payload import SessionOpen, SessionWrite
from ...messages.peer import SYSTEM_REGION
from ...messages.regions import RegionState
from ..audit.auditor import Auditor
from ..commands import OPCODE, OPCODES, PART_OPCODES, decode, encode, is_internal, specs_in
from ..commands.leases import Renew, Revoke
from ..commands.spaces import ListSpaces
from ..commands.spans import region_error
from ..commands.two_phase import REVOCABLE, Prepare
from ..commands.validate import SizeLimits, UnknownOperation, Validator
from ..commands.watch import Changes
from ..commands.when_full import may_run_when_full
from ..region.proposals import OPERATION_COST, Pending
from ..region.region import Region
from ..region.replica import Replica
from ..region.shared import Limits, Outbox, SystemReplica
from ..shares import user_account
from ..state.restores import WITHOUT_KEYS, is_overtaken

LOGINS_MAX = 65_536
"""The maximum number of authenticated connections. At the limit, a new login evicts the oldest."""

FAILED_LOGINS_MAX = 10
"""The failed logins allowed per user per second. Further password logins fail with OVERLOADED.

Logins that use a random login key instead of a password are not throttled, so that an attacker
cannot lock out the users who have such a key.
"""

SESSION_OPENS_MAX = 20
"""The maximum number of sessions that one connection may open per second in one region.

Idle sessions expire after an hour. At this rate, one connection cannot fill the session table in
that time, so it cannot evict other clients' sessions.
"""

OPERATION_OVERHEAD_BYTES = 128
"""The memory that an operation needs in addition to its encoded bytes."""

_PREPARE = OPCODES[Prepare]
_LIST_SPACES = OPCODES[ListSpaces]
_ACTIONS = {ReadRequest: "read", OpenWatch: "watch", OpenSession: "write"}


class RateLimiter:
    """Counts events per key within the current second."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._counts: Counter[bytes] = Counter()
        self._second = 0

    def is_exhausted(self, key: bytes, now_ms: int) -> bool:
        """Return whether `key`, such as a user, has reached its limit for this second."""
        if now_ms // 1_000 != self._second:
            self._counts.clear()
            self._second = now_ms // 1_000
        return self._counts[key] >= self._limit

    def add(self, key: bytes) -> None:
        """Count one event against the per-second limit for `key`.

        Call `is_exhausted` first, because that call resets the counts when a new second begins.
        """
        self._counts[key] += 1


class Admission:
    """Checks each client request, and either passes it to its region or refuses it.

    Args:
        regions: The node's region replicas, by region ID.
        system: The node's replica of the system region, which stores the users.
        limits: The size limits for keys and values.
        operator_digest: The hash of the built-in administrator's login secret.
        outbox: The queue for replies to writes whose region is sealed (closed to writes for a
            split).
        audit: Records failed logins and denied requests.

    Attributes:
        valid_writes: The number of write requests that have passed the checks or were postponed.
    """

    def __init__(
        self,
        regions: Mapping[int, Region],
        system: SystemReplica,
        limits: Limits,
        operator_digest: bytes,
        outbox: Outbox,
        audit: Auditor,
    ) -> None:
        self.valid_writes = 0
        self._system = system
        self._outbox = outbox
        self._audit = audit
        sizes = SizeLimits(limits.key_bytes_max, limits.value_bytes_max)
        self._regions = regions
        self._write_validator = Validator(sizes)
        self._read_validator = Validator(sizes, reads=True)
        self._operator = (operator_digest,)
        self._logins: dict[bytes, tuple[bytes, bytes]] = {}  # (user, secret) by connection
        self._failed_logins = RateLimiter(FAILED_LOGINS_MAX)
        self._session_opens = RateLimiter(SESSION_OPENS_MAX)

    def admit_write(
        self, region: Region, client: bytes, request: WriteRequest, size: int
    ) -> Pending | None:
        """Check a write request of `size` bytes, and return what its region should queue.

        Return None if the client has been sent a refusal or a redirect instead.

        Raises:
            CodecError: An operation is malformed.
        """
        replica = region.replica
        session, first_sequence, acknowledged_below, operations, _ = request
        account = self.account_of(client)
        if not self._takes_writes(region, client, account, request):
            return None
        user = self.user_of(client)
        if problem := self._check_write(replica, user, operations):
            self._refuse_write(replica, client, request, *problem)
            return None
        if user and operations and operations[0][OPCODE] == _PREPARE:
            operations = (self._limit_lock(user, operations[0]), *operations[1:])
        frame_bytes = size
        size += len(user or b"")  # the log entry includes the user's name
        cost = size + OPERATION_COST * len(operations)
        size += OPERATION_OVERHEAD_BYTES * len(operations)
        write = SessionWrite(session, first_sequence, acknowledged_below, operations, user)
        if self._write_validator.is_audited:
            write = self._audit.stamp(client, write)
        changes_members = self._write_validator.changes_members
        pending = Pending(
            client,
            account,
            session,
            first_sequence,
            size,
            cost,
            write,
            changes_members,
            frame_bytes,
        )
        self.valid_writes += 1
        return pending if region.writes.admit(pending) else None

    def admit_read(
        self, region: Region, client: bytes, request: ReadRequest | OpenWatch, size: int
    ) -> bool:
        """Submit a read or a watch of `size` bytes to its region. Return False if it is refused.

        Raises:
            CodecError: An operation is malformed.
        """
        replica = region.replica
        operations = request.operations
        is_plain = type(request) is ReadRequest and request.consistency != RENEW
        validator = self._read_validator if is_plain else self._validator_for(request)
        if self._system.machine.auth.is_enabled and self.user_of(client) is None:
            self._require_login(replica, client, request)
            return False
        if code := self._check_read(replica, client, operations, validator):
            replica.refuse(client, 0, request.request_id, code)
            return False
        if isinstance(request, ReadRequest):
            region.reads.submit(client, request, size + OPERATION_OVERHEAD_BYTES * len(operations))
        else:
            region.watches.open(client, request)
        return True

    def admit_open(
        self, region: Region, client: bytes, request: OpenSession, size: int, now_ms: int
    ) -> Pending | None:
        """Like `admit_write`, for an OpenSession."""
        replica = region.replica
        user = self.user_of(client)
        opener = b"%d %b" % (replica.id, client)
        if user is None and self._system.machine.auth.is_enabled:
            self._require_login(replica, client, request)
        elif replica.machine.is_sealed:
            replica.refuse(client, 0, request.request_id, ErrorCode.REGION_SEALED)
        elif self._session_opens.is_exhausted(opener, now_ms):
            replica.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
        else:
            self._session_opens.add(opener)
            size += len(user or b"")
            account = self.account_of(client)
            cost = size + OPERATION_COST
            opening = SessionOpen(
                request.session, request.before_ms, user, client if user is None else b""
            )
            pending = Pending(client, account, 0, request.request_id, size, cost, opening)
            return pending if region.writes.admit(pending) else None
        return None

    def _takes_writes(
        self, region: Region, client: bytes, account: bytes, request: WriteRequest
    ) -> bool:
        """Return whether a region takes a client's writes now. If not, respond to the request.

        This comes before validating the request, which takes longer than decoding it.
        """
        replica = region.replica
        session, first_sequence, _, operations, _ = request
        restored = self._system.machine.catalog.backups.restore_fingerprint
        may_be_kept_out = restored and replica.id != SYSTEM_REGION
        if replica.machine.is_sealed:
            response = replica.machine.sealed_response(session, first_sequence)
            self._outbox.replies.append((client, response))
        elif not replica.is_leader:
            replica.redirect(client, session, first_sequence)
        elif region.writes.is_paused(account, operations):
            region.writes.postpone(client, session, first_sequence)
            self.valid_writes += 1
        elif may_be_kept_out and (code := self._check_restore(session, operations)):
            replica.refuse(client, session, first_sequence, code)
        else:
            return True
        return False

    def _check_write(
        self, replica: Replica, user: bytes | None, operations: tuple[Operation, ...]
    ) -> tuple[int, ErrorCode] | None:
        """Find the first write in a request that must be refused before it enters the Raft log.

        Return the write's index and the error code, or None if all writes are acceptable.
        """
        if user is None and self._system.machine.auth.is_enabled:
            return 0, ErrorCode.UNAUTHENTICATED
        try:
            too_large = self._write_validator.first_too_large(operations)
        except UnknownOperation as unknown:
            return unknown.index, ErrorCode.UNSUPPORTED
        if too_large is not None:
            return too_large, ErrorCode.TOO_LARGE
        validator = self._write_validator
        level = replica.machine.feature_level
        if validator.may_be_internal or validator.feature_level > level:
            for index, operation in enumerate(operations):
                if is_internal(operation):
                    return index, ErrorCode.PERMISSION_DENIED
                if any(spec.feature_level > level for spec in specs_in(operation)):
                    return index, ErrorCode.UNSUPPORTED
        # A Prepare or a Decide is always the only operation of its request.
        is_part = operations and operations[0][OPCODE] in PART_OPCODES
        code = self._check_other_regions(replica, user, operations[0]) if is_part else None
        if code:
            return 0, code
        if replica.id != SYSTEM_REGION:
            return self._check_sharded_write(replica, user, operations)
        return self._first_denied(replica, user, operations) if user else None

    def _refuse_write(
        self, replica: Replica, client: bytes, request: WriteRequest, index: int, code: ErrorCode
    ) -> None:
        if code is ErrorCode.PERMISSION_DENIED:
            self.audit_rejection(client, request.operations[index], code)
        elif code is ErrorCode.UNAUTHENTICATED and request.operations:
            self._audit.on_unauthenticated(client, "write")
        replica.refuse(client, request.session, request.first_sequence + index, code)

    def _check_read(
        self, replica: Replica, client: bytes, reads: tuple[Operation, ...], validator: Validator
    ) -> ErrorCode | None:
        if validator.first_too_large(reads) is not None:
            return ErrorCode.TOO_LARGE
        if replica.id != SYSTEM_REGION and replica.machine.shard is None:  # it awaits a snapshot
            return ErrorCode.NOT_LEADER
        if replica.id != SYSTEM_REGION and not self._may_serve(replica, self.user_of(client)):
            # A client retries OVERLOADED at the same node, which may be the only one affected.
            return ErrorCode.OVERLOADED if replica.is_leader else ErrorCode.NOT_LEADER
        is_closed = self._system.machine.catalog.backups.closed_by
        return ErrorCode.IMPORTING if is_closed and self._is_read_kept_out(replica, reads) else None

    def _validator_for(self, request: ReadRequest | OpenWatch) -> Validator:
        """Check the form of a watch or a renewal, and return the validator of its operations."""
        opcodes = [opcode for opcode, *_ in request.operations]
        if isinstance(request, OpenWatch):
            if opcodes != [OPCODES[Changes]]:
                raise CodecError("a watch must contain exactly one operation, of type Changes")
            return self._read_validator
        if request.region != SYSTEM_REGION:
            raise CodecError("leases can be renewed only in the system region")
        if any(opcode != OPCODES[Renew] for opcode in opcodes):
            raise CodecError("a renewal request may contain only Renew operations")
        return self._write_validator

    def account_of(self, client: bytes) -> bytes:
        """Return the ID under which a connection's use of the node's time and memory is counted.

        With authentication enabled, all connections of a user share one ID. Otherwise each
        connection has its own.
        """
        login = self._logins.get(client)
        return user_account(login[0]) if login and self._system.machine.auth.is_enabled else client

    def user_of(self, client: bytes) -> bytes | None:
        """Return the name of the user who is logged in on a connection.

        Return None if the client has not logged in, or if its credentials are no longer valid.
        """
        login = self._logins.get(client)
        if login is None:
            return None
        name, secret = login
        if matches_any(secret, self._digests(name)):
            return name
        del self._logins[client]
        return None

    def audit_rejection(self, client: bytes, operation: Operation, code: int) -> None:
        """Record a failed operation, if its error belongs in the audit log."""
        self._audit.on_rejected(client, self.user_of(client), operation, code)

    def audit_denial(self, client: bytes, action: str) -> None:
        """Record that a connection's user lacks the permission for an action."""
        user = self.user_of(client)
        self._audit.on_attempt(client, user, (action, {}), ErrorCode.PERMISSION_DENIED)

    def require_admin(self, client: bytes, request_id: int, action: str) -> bool:
        """Return whether a connection has all permissions. If not, refuse its request."""
        if self._system.machine.auth.guard(self.user_of(client)) is None:
            return True
        self.audit_denial(client, action)
        system = self._regions[SYSTEM_REGION].replica
        system.refuse(client, 0, request_id, ErrorCode.PERMISSION_DENIED)
        return False

    def log_in(self, client: bytes, request: Login, now_ms: int) -> LoginResponse | ErrorResponse:
        """Authenticate a connection, or return the user's salt if the request has no secret."""
        name = request.user.encode()
        request_id = request.request_id
        # A joining node may not know the user.
        if self._regions[SYSTEM_REGION].replica.is_joining and name != OPERATOR:
            return ErrorResponse(0, request_id, ErrorCode.OVERLOADED, "")
        # A closed cluster may not have the user yet. The client must not conclude that its login
        # is wrong, or derive its secret from a fake salt.
        is_closed = self._system.machine.catalog.backups.is_restoring and name != OPERATOR
        if is_closed and not self._is_admin(name):
            return ErrorResponse(0, request_id, ErrorCode.IMPORTING, "")
        if not request.secret:
            return LoginResponse(request_id, "", self._salt(name))
        secret = self._choose_secret(request.secret)
        is_throttled = self._failed_logins.is_exhausted(digest_of(name), now_ms)
        is_password = len(secret) == PASSWORD_BYTES and not matches_any(secret, self._operator)
        if is_password and is_throttled:
            self._audit.on_login(client, name, ErrorCode.OVERLOADED)
            return ErrorResponse(0, request_id, ErrorCode.OVERLOADED, "")
        if not matches_any(secret, self._digests(name)):
            self._failed_logins.add(digest_of(name))
            self._audit.on_login(client, name, ErrorCode.INVALID_CREDENTIALS)
            code = ErrorCode.IMPORTING if is_closed else ErrorCode.INVALID_CREDENTIALS
            return ErrorResponse(0, request_id, code, "")
        if len(self._logins) >= LOGINS_MAX:
            del self._logins[next(iter(self._logins))]
        self._logins[client] = name, secret
        self._audit.on_login(client, name, ErrorCode.OK)
        return LoginResponse(request_id, request.user, "")

    def on_forward(self, client: bytes, request: Forward) -> None:
        """Believe what a gateway says about its clients, if it has the cluster key."""
        if matches_any(self._choose_secret(request.secret), self._digests(OPERATOR)):
            self._audit.on_forward(client, request.source)

    def set_operator(self, digest: bytes) -> None:
        """Replace the operator's login, which ends the logins that used the previous one."""
        self._operator = (digest,)

    def _choose_secret(self, offered: str) -> bytes:
        """Decode a login's secret. During a key rotation, the operator may offer two."""
        first, _, second = offered.partition(",")
        is_second = matches_any(_from_hex(second), self._operator)
        return _from_hex(second if is_second else first)

    def log_out_all(self) -> None:
        """Require every connection to log in again."""
        self._logins.clear()

    def _require_login(
        self, replica: Replica, client: bytes, request: ReadRequest | OpenWatch | OpenSession
    ) -> None:
        is_stale = isinstance(request, ReadRequest) and request.consistency == STALE
        if replica.leader_endpoint and not (replica.is_leader or is_stale):
            # The client will log in at the leader, so this node could not tell if it has a login.
            replica.redirect(client, 0, request.request_id)
        else:
            replica.refuse(client, 0, request.request_id, ErrorCode.UNAUTHENTICATED)
            self._audit.on_unauthenticated(client, _ACTIONS[type(request)])

    def _check_other_regions(
        self, replica: Replica, user: bytes | None, operation: Operation
    ) -> ErrorCode | None:
        """Check the regions to which a Prepare or a Decide would make this one send notices.

        They must have started, or they might never reply, which would keep keys locked forever. The
        user needs a permission in the space of each, except the system region as a decider.

        Raises:
            CodecError: A participant is repeated, or is the system region.
        """
        command: Any = decode(operation)
        catalog = self._system.machine.catalog.regions
        guard = self._system.machine.auth.guard(user)
        if type(command) is Prepare:
            regions = {replica.id, command.decider} - {SYSTEM_REGION}
        else:
            regions = set(command.participants) - {SYSTEM_REGION}
            if len(regions) < len(command.participants):
                raise CodecError("the participants must be distinct regions of sharded spaces")
        allowed = {name for name in catalog.spaces if guard is None or guard.has_access_to(name)}
        for region in regions:
            record = catalog.regions.get(region)  # None once the region has been dropped
            is_pending = record is not None and record.state is RegionState.PENDING
            if is_pending or not 0 <= region <= catalog.last_region:
                return ErrorCode.OVERLOADED
            # A dropped region's space is unknown, so a permission in any sharded space will do.
            has_access = record.space in allowed if record else bool(allowed)
            if guard is not None and not has_access:
                is_current = replica.id == SYSTEM_REGION or self._may_serve(replica, user)
                return ErrorCode.PERMISSION_DENIED if is_current else ErrorCode.OVERLOADED
        return None

    def _limit_lock(self, user: bytes, prepare: Operation) -> Operation:
        """Make the lock of a user who can write nothing revocable."""
        guard = self._system.machine.auth.guard(user)
        if guard is None or guard.may_write:
            return prepare
        command = cast("Prepare", decode(prepare))
        return encode(command._replace(epoch=REVOCABLE))

    def _check_restore(self, session: int, operations: tuple[Operation, ...]) -> ErrorCode | None:
        """Return the error with which a restore keeps a request out of a sharded space, if any.

        The system region records the restore, so only its state machine can check that itself.
        """
        system = self._system.machine
        if system.catalog.backups.keeps_out(session):
            uses_keys = any(operation[OPCODE] not in WITHOUT_KEYS for operation in operations)
            return ErrorCode.IMPORTING if uses_keys else None
        return ErrorCode.NOT_EMPTY if is_overtaken(system, session, operations) else None

    def _is_read_kept_out(self, replica: Replica, operations: tuple[Operation, ...]) -> bool:
        if replica.id != SYSTEM_REGION:
            return self._check_restore(0, operations) is not None
        # The state machine refuses to read keys, but would list the spaces restored so far.
        lists_spaces = any(operation[OPCODE] == _LIST_SPACES for operation in operations)
        return lists_spaces and self._system.machine.catalog.backups.is_restoring

    def _may_serve(self, replica: Replica, user: bytes | None) -> bool:
        """Return whether a region of a sharded space may accept a user's requests right now.

        A region accepts none while it recovers from a lost quorum. If this node's copy of the
        permissions may be outdated, the region serves only the operator, who logs in with the
        cluster key.
        """
        record = self._system.machine.catalog.regions.regions.get(replica.id)
        if record and record.is_recovering and record.state is not RegionState.SEALED:
            return False  # it would reuse the revisions of the writes that were lost
        return self._system.may_authorize or user == OPERATOR

    def _check_sharded_write(
        self, replica: Replica, user: bytes | None, operations: tuple[Operation, ...]
    ) -> tuple[int, ErrorCode] | None:
        """Check a write to a sharded space. Return the first refused operation's index and error.

        Permissions and quotas are checked here rather than when the write is applied. They are
        stored in another Raft group (the system region), which each node applies at its own pace,
        so replicas could reach different decisions.
        """
        shard = replica.machine.shard
        catalog = self._system.machine.catalog
        if shard is None or not self._may_serve(replica, user):
            return 0, ErrorCode.OVERLOADED
        guard = self._system.machine.auth.guard(user)
        quota_error = catalog.quota_error(shard.space)
        for index, operation in enumerate(operations):
            if code := region_error(operation, shard):
                return index, code
            if guard is not None and not guard.allows_command(decode(operation)):
                return index, ErrorCode.PERMISSION_DENIED
            if quota_error and not may_run_when_full(operation):
                return index, quota_error
        return None

    def _first_denied(
        self, replica: Replica, user: bytes, operations: tuple[Operation, ...]
    ) -> tuple[int, ErrorCode] | None:
        """Return the index and the error of the first write that the user has no permission for.

        Return None if there is no such write. This early check only keeps forbidden writes out of
        the log. Permissions are checked again when an entry is applied.

        A new leader may have outdated permissions, so it skips the check until it has applied an
        entry of its own term. Until then it rejects membership changes with OVERLOADED, because
        even a forbidden one would delay all other writes.
        """
        system = self._regions[SYSTEM_REGION].replica
        guard = self._system.machine.auth.guard(user)
        if guard is None:
            return None
        if not system.is_caught_up_leader:
            return (0, ErrorCode.OVERLOADED) if self._write_validator.changes_members else None
        for index, operation in enumerate(operations):
            command = decode(operation)
            if not guard.allows_command(command):
                return index, ErrorCode.PERMISSION_DENIED
            if type(command) is Revoke and not replica.machine.read_view(user).may_revoke(
                command.lease, user
            ):
                return index, ErrorCode.PERMISSION_DENIED
        return None

    def _is_admin(self, name: bytes) -> bool:
        auth = self._system.machine.auth
        return auth.user(name) is not None and auth.guard(name) is None

    def _salt(self, name: bytes) -> str:
        """Return a user's salt. Unknown users get a stable fake one, to hide which users exist."""
        user = self._system.machine.auth.user(name)
        return user.salt if user else digest_of(self._operator[0] + name).hex()[:SALT_DIGITS]

    def _digests(self, name: bytes) -> tuple[bytes, ...]:
        if name == OPERATOR:
            return self._operator
        user = self._system.machine.auth.user(name)
        return (*user.digests, *self._operator) if user else ()  # the operator may act as any user


def _from_hex(secret: str) -> bytes:
    try:
        return bytes.fromhex(secret)
    except ValueError:
        return b""
