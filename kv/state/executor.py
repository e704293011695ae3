"""Executes the clients' requests in a log entry: each write exactly once, and in order."""

from types import GeneratorType
from typing import Any, Protocol

from ...messages.access import OPERATOR, USERS, WRITE
from ...messages.client import (
    BatchResult,
    ErrorResponse,
    Operation,
    Result,
    SessionOpened,
    WriteResponse,
)
from ...messages.errors import ErrorCode
from ...messages.history import KeyWrite
from ...messages.meta import DEFAULT_SPACE, expiry_key
from ...messages.payload import AuditedWrite, SessionOpen, SessionWrite
from ..commands import COMMANDS, OPCODE, PUT, TRANSACTION, decode
from ..commands.command import Rejected, Sliced
from ..commands.transaction import METADATA_TARGETS, Compare
from .budget import SESSION_STEPS_MAX, EntryBudget
from .interface import Machine
from .restores import is_overtaken
from .sessions import Session
from .sharded.two_phase_commit import Transactions
from .system import Revisions
from .write_txn import WriteTxn

CONDITIONAL_PUT_STEPS = 2
"""The steps of a transaction with one compare and one put. Its fast path must count the same."""

# Looking up an enum member would slow down a put.
_USERS = Revisions.USERS
_OK = ErrorCode.OK


class _LockingMachine(Machine, Protocol):
    @property
    def transactions(self) -> Transactions: ...


class WriteExecutor:
    """Runs the writes of client sessions against a state machine, and records their results.

    Attributes:
        current_request: The request that is being executed, if any.
    """

    def __init__(self, machine: _LockingMachine) -> None:
        self.current_request: SessionWrite | None = None
        self._machine = machine
        self._queued_puts: list[KeyWrite] = []
        self._queued_space = DEFAULT_SPACE

    def open(self, request: SessionOpen) -> SessionOpened | ErrorResponse:
        """Open a client's session."""
        machine = self._machine
        quota = 0 if request.user == OPERATOR else machine.settings.quotas.sessions_per_user
        if machine.sessions.open(
            request.session, request.before_ms, request.user, quota, request.connection
        ):
            return SessionOpened(0, request.session)
        return ErrorResponse(0, 0, ErrorCode.SESSION_EXPIRED, "")

    def write(
        self, request: SessionWrite, budget: EntryBudget
    ) -> Sliced[WriteResponse | ErrorResponse]:
        """Execute a client's writes in order, skipping those that were already executed."""
        machine = self._machine
        session_id = request.session
        first_sequence = request.first_sequence
        operations = request.operations
        user = request.user
        if user is None and machine.auth.is_enabled:
            return ErrorResponse(session_id, first_sequence, ErrorCode.UNAUTHENTICATED, "")
        session = machine.sessions.use(session_id)
        if session is None:
            return ErrorResponse(session_id, first_sequence, ErrorCode.SESSION_EXPIRED, "")
        machine.sessions.acknowledge(session, request.acknowledged_below)
        expected = session.last_sequence + 1
        if first_sequence > expected:
            return ErrorResponse(session_id, expected, ErrorCode.OUT_OF_ORDER, "")
        new_operations = operations[expected - first_sequence :]
        if new_operations:
            was_restored = machine.catalog.backups.restore_fingerprint
            if was_restored and is_overtaken(machine, session_id, new_operations):
                return ErrorResponse(session_id, expected, ErrorCode.NOT_EMPTY, "")
            if refusal := self._reason_to_wait(session, user, new_operations, budget):
                return ErrorResponse(session_id, expected, refusal, "")
            self.current_request = request
            yield from self._execute(session, new_operations, request, budget)
            self.current_request = None
            resume_at = session.last_sequence + 1
            if resume_at < expected + len(new_operations):
                # OVERLOADED would wrongly promise that no part of the request was executed.
                return ErrorResponse(session_id, resume_at, ErrorCode.OUT_OF_ORDER, "")
        results = tuple(session.results) if operations else ()  # else it only acknowledges
        fields = session_id, session.last_sequence, machine.revision, results
        return tuple.__new__(WriteResponse, fields)  # twice as fast as calling the class

    def _reason_to_wait(
        self,
        session: Session,
        user: bytes | None,
        operations: tuple[Operation, ...],
        budget: EntryBudget,
    ) -> ErrorCode | None:
        """Return why the client has to send these writes again later, or None if they can run."""
        sessions = self._machine.sessions
        if not sessions.has_capacity(session, len(operations)):
            return ErrorCode.UNACKNOWLEDGED
        if budget.total and budget.is_exhausted(session.id, operations[0]):
            return ErrorCode.OVERLOADED
        transactions = self._machine.transactions
        if transactions.locks or transactions.waiters:
            account = sessions.account_of(session.id, user)
            if transactions.delays_writes(session.id, account, operations, sessions.clock_ms):
                return ErrorCode.LOCKED
        return None

    def _execute(
        self,
        session: Session,
        operations: tuple[Operation, ...],
        request: SessionWrite,
        budget: EntryBudget,
    ) -> Sliced[None]:
        """Execute a session's writes in order, and keep their results to deduplicate retries.

        If the work `budget` of the log entry runs out, the remaining writes are not executed.
        """
        machine = self._machine
        first_revision = machine.revision + 1
        user = request.user
        count = self._queue_puts(operations, user)
        results: list[Result] = []
        is_plain = True  # each write took the next revision, and returned nothing
        if count < len(operations):
            results = [Result(first_revision + each, _OK, None) for each in range(count)]
        for operation in operations[count:]:
            self.store_puts()
            if operation[OPCODE] == TRANSACTION and self._queue_conditional_put(operation, user):
                code = _OK
                value = (True, (machine.revision,))
                steps = CONDITIONAL_PUT_STEPS
            else:
                code, value, steps = yield from self._execute_in_txn(operation, request)
                if steps:
                    yield min(steps, SESSION_STEPS_MAX)
            results.append(tuple.__new__(Result, (machine.revision, code, value)))
            is_plain = is_plain and value is None and machine.revision == first_revision + count
            count += 1
            if steps:
                budget.spend(session.id, steps)
                if budget.is_exhausted(session.id, operation):
                    break
        machine.executed.operations += count
        kept_results = () if is_plain else tuple(results)  # the clerk can derive plain ones
        fields = session.last_sequence + count, machine.revision, kept_results
        machine.sessions.record(session, tuple.__new__(BatchResult, fields))

    def _execute_in_txn(
        self, operation: Operation, request: SessionWrite
    ) -> Sliced[tuple[ErrorCode, Any, int]]:
        """Execute one write in a transaction of its own, which is rolled back if it is rejected.

        Return the code and the value of its `Result`, and the work done, roughly in keys visited.
        """
        machine = self._machine
        user = request.user
        settings = machine.settings
        guard = machine.auth.guard(user)
        now_ms = machine.sessions.clock_ms
        txn = WriteTxn(machine, guard, now_ms, user, request.session, operation)
        try:
            value = decode(operation).apply(txn)
            if type(value) is GeneratorType:
                value = yield from value
            if settings.quotas.bytes_per_space or settings.full or machine.catalog.alarms:
                txn.check_growth()
        except Rejected as rejected:
            yield from txn.rollback()
            if type(request) is AuditedWrite or rejected.code == ErrorCode.PERMISSION_DENIED:
                machine.trail.on_rejected(request, operation, rejected.code)
            return rejected.code, rejected.limit, txn.cost
        if type(request) is AuditedWrite:
            machine.trail.on_executed(request, operation, value, is_admin=txn.guard is None)
        txn.commit()
        if COMMANDS[operation[OPCODE]].returns_revision and _USERS in txn.written.values():
            value = machine.users_revision
        return _OK, value, txn.cost

    def _queue_conditional_put(self, transaction: Operation, user: bytes | None) -> bool:
        """Queue the put that a transaction amounts to. Return False if it needs a `WriteTxn`.

        A transaction amounts to a put if its only compare is of one key's metadata and holds, and
        its `then` branch is that put. Kubernetes writes this way.
        """
        machine = self._machine
        _, compares, then, _ = transaction
        # A user with limited permissions needs them for both branches.
        if len(compares) != 1 or len(then) != 1 or machine.auth.guard(user) is not None:
            return False
        (fields,) = compares
        target, _, key, end, _, name = fields
        space = machine.catalog.spaces.get(name or b"")
        if space is None or target not in METADATA_TARGETS or end != key + b"\0":
            return False
        record = machine.keyspaces[space.database].record(key, value=False)
        if not tuple.__new__(Compare, fields).holds_for(record):
            return False
        return self._queue_puts(then, user) == 1

    def _queue_puts(self, operations: tuple[Operation, ...], user: bytes | None) -> int:
        """Give a revision to each leading put that cannot be rejected, and return their number.

        Such puts need no transaction, and those of all sessions are stored together. `store_puts`
        must run before anything reads the keys, and therefore before the entry pauses.
        """
        machine = self._machine
        if (
            machine.catalog.alarms
            or machine.settings.quotas.bytes_per_space
            or machine.settings.full
        ):
            return 0
        if machine.catalog.backups.closed_by:
            return 0
        spaces = machine.catalog.spaces
        guard = machine.auth.guard(user)
        count = 0
        for operation in operations:
            if operation[OPCODE] != PUT:
                break
            _, key, value, name = operation
            space = spaces.get(name or b"")
            if space is None or name == USERS or len(value) > space.value_bytes_max:
                break
            if guard is not None and not guard.allows_key(WRITE, space.name, key):
                break
            if space is not self._queued_space:
                self.store_puts()
                self._queued_space = space
            count += 1
            self._queued_puts.append((machine.revision + count, key, value, 0))
        machine.advance_revision(count)
        return count

    def store_puts(self) -> None:
        """Write the queued puts, and detach their keys from any lease or TTL."""
        machine = self._machine
        if not self._queued_puts:
            return
        space = self._queued_space
        puts = self._queued_puts
        self._queued_puts = []
        machine.executed.puts += len(puts)
        for key, old_expiry in machine.keyspaces[space.database].put_all(puts).items():
            txn = WriteTxn(machine, None, machine.sessions.clock_ms)
            txn.write_index(expiry_key(old_expiry, space.id, key), None)
            txn.commit()
