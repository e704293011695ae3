"""Checks requests before they reach a region."""

from ...messages.access import OPERATOR
from ...messages.client import (
    RENEW,
    STALE,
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
from ..commands import OPCODE, OPCODES, PART_OPCODES, decode, is_internal, specs_in
from ..commands.leases import Renew, Revoke
from ..commands.spans import region_error
from ..commands.two_phase import Prepare
from ..commands.users_space import misuses_users_space
from ..commands.validate import SizeLimits, UnknownOperation, Validator
from ..commands.watch import Changes
from ..commands.when_full import may_run_when_full
from ..region.proposals import OPERATION_COST, Pending
from ..region.region import Region
from ..region.replica import Replica
from ..region.shared import Limits, SystemReplica
from ..state import restores
from ..state.sharded.two_phase_checks import is_lock_forbidden, limit_lock, other_regions_error
from .logins import Logins
from .rate_limiter import RateLimiter

SESSION_OPENS_MAX = 20
"""The maximum number of sessions that one connection may open per second in one region.

Idle sessions expire after an hour. At this rate, one connection cannot fill the session table in
that time, so it cannot evict other clients' sessions.
"""

OPERATION_OVERHEAD_BYTES = 128
"""The memory that an operation needs in addition to its encoded bytes."""

_PREPARE = OPCODES[Prepare]
_ACTIONS = {ReadRequest: "read", OpenWatch: "watch", OpenSession: "write"}


class Admission:
    """Checks each client request, and either passes it to its region or refuses it.

    Args:
        system: The node's replica of the system region, which stores the users.
        logins: Tells which user has sent a request.
        limits: The size limits for keys and values.
        audit: Records denied requests.

    Attributes:
        valid_requests: The number of reads, watches and writes that have passed the checks, or were
            postponed.
    """

    def __init__(
        self, system: SystemReplica, logins: Logins, limits: Limits, audit: Auditor
    ) -> None:
        self.valid_requests = 0
        self._system = system
        self._logins = logins
        self._audit = audit
        sizes = SizeLimits(limits.key_bytes_max, limits.value_bytes_max)
        self._write_validator = Validator(sizes)
        self._read_validator = Validator(sizes, reads=True)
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
        account = self._logins.account_of(client)
        if not self._takes_writes(region, client, account, request):
            return None
        user = self._logins.user_of(client)
        if problem := self._check_write(replica, client, user, operations):
            self._refuse_write(replica, client, request, *problem)
            return None
        system = self._system.machine
        is_closed = system.catalog.backups.closed_by
        if is_closed and user is None and restores.needs_login(system, session, operations):
            self._refuse_write(replica, client, request, 0, ErrorCode.UNAUTHENTICATED)
            return None
        if operations and operations[0][OPCODE] == _PREPARE:
            if self._is_penalized(replica, client, user, request):
                self._refuse_write(replica, client, request, 0, ErrorCode.SHARE_EXCEEDED)
                self.valid_requests += 1  # or a clerk's retries would count as a flood
                return None
            guard = system.auth.guard(user)
            operations = (limit_lock(operations[0], guard), *operations[1:])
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
        self.valid_requests += 1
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
        if self._system.machine.auth.is_enabled and self._logins.user_of(client) is None:
            self._require_login(replica, client, request)
            return False
        if code := self._check_read(replica, client, operations, validator):
            replica.refuse(client, 0, request.request_id, code)
            return False
        self.valid_requests += 1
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
        user = self._logins.user_of(client)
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
            account = self._logins.account_of(client)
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
        system = self._system.machine
        # The system region applies the rules of a restore itself, because it records the restore.
        may_be_kept_out = replica.is_sharded and system.catalog.backups.restore_fingerprint
        if replica.machine.is_sealed:
            response = replica.machine.sealed_response(session, first_sequence)
            replica.outbox.replies.append((client, response))
        elif not replica.is_leader:
            replica.redirect(client, session, first_sequence)
        elif region.writes.is_paused(account, session, operations):
            region.writes.postpone(client, session, first_sequence)
            self.valid_requests += 1
        elif may_be_kept_out and (code := restores.sharded_error(system, session, operations)):
            replica.refuse(client, session, first_sequence, code)
        else:
            return True
        return False

    def _check_write(
        self, replica: Replica, client: bytes, user: bytes | None, operations: tuple[Operation, ...]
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
        if problem := self._first_forbidden_to_all(replica, operations):
            return problem
        # A Prepare or a Decide is always the only operation of its request.
        is_part = operations and operations[0][OPCODE] in PART_OPCODES
        if is_part and (code := self._check_other_regions(replica, client, user, operations[0])):
            return 0, code
        if replica.is_sharded:
            return self._check_sharded_write(replica, client, user, operations)
        return self._first_denied(replica, user, operations) if user else None

    def _first_forbidden_to_all(
        self, replica: Replica, operations: tuple[Operation, ...]
    ) -> tuple[int, ErrorCode] | None:
        """Find a write that not even the operator may send. The validator has just seen them."""
        validator = self._write_validator
        level = replica.machine.feature_level
        may_change_users = validator.is_audited
        if not (validator.may_be_internal or may_change_users or validator.feature_level > level):
            return None
        for index, operation in enumerate(operations):
            if is_internal(operation) or misuses_users_space(operation):
                return index, ErrorCode.PERMISSION_DENIED
            if any(spec.feature_level > level for spec in specs_in(operation)):
                return index, ErrorCode.UNSUPPORTED
        return None

    def _check_other_regions(
        self, replica: Replica, client: bytes, user: bytes | None, part: Operation
    ) -> ErrorCode | None:
        system = self._system.machine
        code = other_regions_error(
            part, replica.id, system.catalog.regions, system.auth.guard(user)
        )
        may_be_outdated = replica.is_sharded and not self._may_serve(replica, client)
        if code is ErrorCode.PERMISSION_DENIED and may_be_outdated:
            return ErrorCode.OVERLOADED
        return code

    def _is_penalized(
        self, replica: Replica, client: bytes, user: bytes | None, request: WriteRequest
    ) -> bool:
        """Return whether to refuse a Prepare, because its account's locks have delayed others."""
        machine = replica.machine
        session = machine.sessions.get(request.session)
        if session is not None and request.first_sequence <= session.last_sequence:
            return False  # it has been applied, and the client needs the result
        if session is None and user is None:
            account = client  # its OpenSession may not have been applied yet
        else:
            # An anonymous session is charged to the connection that opened it, which may be gone.
            account = machine.sessions.account_of(request.session, user)
        guard = self._system.machine.auth.guard(user)
        return is_lock_forbidden(request.operations[0], account, guard, machine, replica.now_ms)

    def _refuse_write(
        self, replica: Replica, client: bytes, request: WriteRequest, index: int, code: ErrorCode
    ) -> None:
        if code is ErrorCode.PERMISSION_DENIED:
            self._logins.audit_rejection(client, request.operations[index], code)
        elif code is ErrorCode.UNAUTHENTICATED and request.operations:
            self._audit.on_unauthenticated(client, "write")
        replica.refuse(client, request.session, request.first_sequence + index, code)

    def _check_read(
        self, replica: Replica, client: bytes, reads: tuple[Operation, ...], validator: Validator
    ) -> ErrorCode | None:
        if validator.first_too_large(reads) is not None:
            return ErrorCode.TOO_LARGE
        system = self._system.machine
        is_closed = system.catalog.backups.closed_by
        if not replica.is_sharded:  # it has the users and the record of a restore itself
            return restores.listing_error(system, reads) if is_closed else None
        if replica.machine.shard is None:  # it awaits a snapshot
            return ErrorCode.NOT_LEADER
        if not self._may_serve(replica, client):
            # A client retries OVERLOADED at the same node, which may be the only one affected.
            return ErrorCode.OVERLOADED if replica.is_leader else ErrorCode.NOT_LEADER
        return restores.sharded_error(system, 0, reads) if is_closed else None

    def _validator_for(self, request: ReadRequest | OpenWatch) -> Validator:
        """Check the form of a watch or a renewal, and return the validator of its operations."""
        opcodes = [opcode for opcode, *_ in request.operations]
        if isinstance(request, OpenWatch):
            if opcodes != [OPCODES[Changes]]:
                raise CodecError("a watch must contain exactly one operation, of type Changes")
            return self._read_validator
        if request.region != SYSTEM_REGION:  # it has all the leases
            raise CodecError("leases can be renewed only in the system region")
        if any(opcode != OPCODES[Renew] for opcode in opcodes):
            raise CodecError("a renewal request may contain only Renew operations")
        return self._write_validator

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

    def _may_serve(self, replica: Replica, client: bytes) -> bool:
        """Return whether a region of a sharded space may accept a client's requests right now.

        A region accepts none while it recovers from a lost quorum. If this node's copy of the
        permissions may be outdated, the region serves only the operator, who logs in with the
        cluster key.
        """
        record = self._system.machine.catalog.regions.regions.get(replica.id)
        if record and record.is_recovering and record.state is not RegionState.SEALED:
            return False  # it would reuse the revisions of the writes that were lost
        return self._system.may_authorize or self._logins.user_of(client) == OPERATOR

    def _check_sharded_write(
        self, replica: Replica, client: bytes, user: bytes | None, operations: tuple[Operation, ...]
    ) -> tuple[int, ErrorCode] | None:
        """Check a write's range, permissions and quota. Return the first refused one's error.

        The last two are stored in the system region, so this one cannot check them when it applies
        the write: its replicas could disagree.
        """
        shard = replica.machine.shard
        catalog = self._system.machine.catalog
        if shard is None or not self._may_serve(replica, client):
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

        A new leader may have outdated permissions, so it skips the check until it has applied an
        entry of its own term. Until then it rejects membership changes with OVERLOADED, because
        even a forbidden one would delay all other writes.
        """
        guard = self._system.machine.auth.guard(user)
        if guard is None:
            return None
        if not replica.is_caught_up_leader:
            return (0, ErrorCode.OVERLOADED) if self._write_validator.changes_members else None
        for index, operation in enumerate(operations):
            command = decode(operation)
            if not guard.allows_command(command):
                return index, ErrorCode.PERMISSION_DENIED
            if type(command) is Revoke:
                view = replica.machine.read_view(user)
                if not view.may_revoke(command.lease, user):
                    return index, ErrorCode.PERMISSION_DENIED
        return None
