"""Renews leases without making clients wait for the Raft log.

A slow command delays every later log entry, so a lease could expire while its renewal waits in the
log. The leader therefore confirms its leadership, as for a linearizable read, and may respond
before the renewal is committed.

The lease still cannot expire early. The leader includes the renewal in every new log entry until
one of them is applied, and applying an entry performs its renewals before it expires any lease. If
the leader is deposed before that, the next leader renews all leases.
"""

from collections import deque
from typing import NamedTuple

from ...messages.client import ReadRequest, ReadResponse
from ...messages.errors import ErrorCode
from ..shares import is_within_share
from .proposals import Proposals
from .replica import Replica
from .scheduler import Job
from .shared import Clients

PROMISED_MAX = 50_000
"""The most leases whose renewal the leader has accepted but not yet applied through the log.

Their IDs must fit into one log entry together with the largest request. Accounts share them.
"""

REQUEST_LEASES_MAX = 10_000
"""The most leases that one request may renew. A larger request fails with TOO_LARGE."""

RESPONSE_DELAY_MS_MAX = 100
"""The longest that a renewal's response waits for the renewal's log entry to be applied.

Waiting means that later reads normally see the renewal.
"""

GRACE_DELAYS = 3
"""After delaying writes, a leader postpones lease expiry by this multiple of the longest delay.

If a new lease is first renewed in a transaction, a long command can delay each of three steps: the
response to the grant, proposing the renewal, and applying the renewal.
"""

GRACE_MS_MIN = 1_000
"""After a leader has delayed writes, it postpones lease expiry for at least this long."""

_OK = int(ErrorCode.OK)  # looking up and packing an enum member is slow


class _DelayedResponse(NamedTuple):
    proposal: int  # the first one that includes the renewal
    due_ms: int
    client: bytes
    response: ReadResponse


class Renewals:
    """Tracks the lease renewals that a leader has accepted, until their log entry is applied."""

    def __init__(self, replica: Replica, proposals: Proposals, clients: Clients) -> None:
        self._proposals = proposals
        self._replica = replica
        self._clients = clients
        self._promised: dict[int, int] = {}  # from lease ID to the first proposal that includes it
        self._by_account: dict[bytes, set[int]] = {}  # those leases, by who renewed them
        self._responses: deque[_DelayedResponse] = deque()
        self._last_needed = 0  # the proposal that the latest request waits for
        self._applied_clock_ms = 0  # the replicated clock after the last complete entry
        self._unapplied: dict[int, tuple[int, int]] = {}  # elapsed and grace time, by proposal

    @property
    def needs_entry(self) -> bool:
        """Whether an accepted lease renewal is not yet part of any applied log entry."""
        return self._last_needed > self._proposals.last_applied

    def serve(self, job: Job) -> int:
        """Handle a lease renewal request, and return the number of leases in it.

        Call this only after Raft's ReadIndex check has confirmed leadership for the request.
        """
        client, request = job.client, job.subject
        replica, user = self._replica, self._clients.user_of(client)
        count = sum([len(leases) for _, leases in request.operations])
        account = self._clients.account_of(client)
        if not replica.is_leader:
            replica.redirect(client, 0, request.request_id)
        elif count > REQUEST_LEASES_MAX:
            replica.refuse(client, 0, request.request_id, ErrorCode.TOO_LARGE)
        elif not (replica.is_caught_up_leader and self._has_room(account, request)):
            replica.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
        elif replica.machine.catalog.backups.closed_by:  # the leases may be yet to come
            errors = ((ErrorCode.IMPORTING, 0),) * len(request.operations)
            replica.outbox.replies.append((client, ReadResponse(request.request_id, 0, 0, errors)))
        else:
            self._last_needed = self._proposals.last_proposed + 1
            guard, expired_ms = replica.machine.auth.guard(user), self._latest_expired_deadline()
            values = [
                self._renew(leases, expired_ms, self._by_account.setdefault(account, set()))
                if guard is None or self._may_renew(user, leases)
                else self._deny(client)
                for _, leases in request.operations
            ]
            response = ReadResponse(request.request_id, 0, 0, tuple(values))
            due_ms = replica.timers.now_ms + RESPONSE_DELAY_MS_MAX
            self._responses.append(_DelayedResponse(self._last_needed, due_ms, client, response))
        return count

    def _has_room(self, account: bytes, request: ReadRequest) -> bool:
        requested = {lease for _, leases in request.operations for lease in leases}
        new = [lease for lease in requested if lease not in self._promised]
        held = self._by_account.get(account, ())
        return not new or is_within_share(len(held), len(self._promised), len(new), PROMISED_MAX)

    def _deny(self, client: bytes) -> tuple[int, int]:
        self._clients.audit_denial(client, "renew")
        return ErrorCode.PERMISSION_DENIED, 0

    def for_entry(self, proposal: int, elapsed_ms: int, grace_ms: int) -> tuple[int, ...]:
        """Return the IDs of the leases that a new log entry must renew.

        Also remember the entry's effect on lease expiry until it is applied.

        Args:
            proposal: The entry's proposal number.
            elapsed_ms: How far the entry advances the state machine's clock.
            grace_ms: How far past its deadline a lease must be for the entry to expire it.
        """
        self._applied_clock_ms = self._replica.machine.sessions.clock_ms
        self._unapplied[proposal] = elapsed_ms, grace_ms
        return tuple(self._promised)

    def on_refused(self, proposal: int) -> None:
        """Forget a proposal that Raft refused. Later proposals include its lease renewals."""
        self._unapplied.pop(proposal, None)

    def on_applied(self) -> None:
        """Stop tracking the lease renewals in the log entry that was just applied.

        Also respond to the clients that were waiting for those renewals.
        """
        applied = self._proposals.last_applied
        self._applied_clock_ms = self._replica.machine.sessions.clock_ms
        self._unapplied.pop(applied, None)
        if self._promised:
            self._promised = {
                lease: proposal for lease, proposal in self._promised.items() if proposal > applied
            }
        if self._by_account:
            held = ((key, own & self._promised.keys()) for key, own in self._by_account.items())
            self._by_account = {account: own for account, own in held if own}
        if self._responses:
            self.send_responses()

    def send_responses(self) -> None:
        """Respond to the lease renewals whose log entry has been applied or is taking too long.

        A renewal succeeds in both cases, because the leader applies it before it expires any lease.
        The short wait only lets later reads see the renewal.
        """
        replica, responses, now_ms = self._replica, self._responses, self._replica.timers.now_ms
        while responses and (
            responses[0].proposal <= self._proposals.last_applied or responses[0].due_ms <= now_ms
        ):
            _, _, client, response = responses.popleft()
            response = response._replace(revision=replica.machine.revision)
            replica.outbox.replies.append((client, response))

    def on_deposed(self) -> None:
        """Drop all pending renewals, because the next leader's first entry renews every lease."""
        self._promised.clear()
        self._by_account.clear()
        self._unapplied.clear()
        self._last_needed = 0

    def _may_renew(self, user: bytes | None, leases: tuple[int, ...]) -> bool:
        view = self._replica.machine.read_view(user)
        return all(view.may_renew(lease, user) for lease in set(leases))

    def _renew(self, leases: tuple[int, ...], expired_ms: int, held: set[int]) -> tuple[int, ...]:
        """Accept lease renewals, which the leader will include in its next log entries.

        A lease is not renewed if it does not exist, or is about to be revoked because its deadline
        is at or before `expired_ms`. Return the status code OK followed by each lease's TTL, which
        is 0 if the lease was not renewed.
        """
        table, result = self._replica.machine.leases, [_OK]
        for lease in leases:
            state = table.get(lease)
            if state and (lease in self._promised or table.deadline(state) > expired_ms):
                self._promised[lease] = self._last_needed
                held.add(lease)
                result.append(state.ttl_ms)
            else:
                result.append(0)
        return tuple(result)

    def _latest_expired_deadline(self) -> int:
        """Return the deadline up to which leases will expire once all proposed entries are applied.

        Each log entry advances the state machine's clock, so a lease with an earlier deadline is
        about to be revoked. The result is in milliseconds on that clock, or 0 if no entry is
        pending.
        """
        clock_ms, expired_ms = self._applied_clock_ms, 0
        for elapsed_ms, grace_ms in self._unapplied.values():
            clock_ms += elapsed_ms
            expired_ms = max(expired_ms, clock_ms - grace_ms)
        return expired_ms


class LeaseGrace:
    """Computes the grace period by which the leader postpones lease expiry after a write stall.

    A long command or a flush stalls all writes, so a new lease could expire before its client even
    receives the grant. The grace period is a multiple of the longest recent stall. Grace periods do
    not add up, so the leases of dead clients still expire if stalls keep occurring.

    Attributes:
        ms: The current grace period.
    """

    def __init__(self) -> None:
        self.ms = 0
        self._until_ms = 0
        self._unblocked_at_ms: int | None = None  # the last time that writes could be proposed
        self._was_blocked = False

    def blocked_ms(self, now_ms: int) -> int:
        """Return for how many ms this region has been unable to propose writes, or 0 if it can."""
        return now_ms - (self._unblocked_at_ms or 0) if self._was_blocked else 0

    def update(self, now_ms: int, *, is_blocked: bool) -> None:
        """Start a grace period for leases when a write stall ends, and end it once it has passed.

        `is_blocked` says whether writes are stalled now.
        """
        if self._was_blocked and not is_blocked and self._unblocked_at_ms is not None:
            grace_ms = GRACE_DELAYS * (now_ms - self._unblocked_at_ms)
            # A shorter delay must not shorten the period that a longer one is still owed.
            if grace_ms >= self.ms or now_ms >= self._until_ms:
                self.ms, self._until_ms = grace_ms, now_ms + max(GRACE_MS_MIN, grace_ms)
        elif self.ms and not is_blocked and now_ms >= self._until_ms:
            self.ms = 0
        if not is_blocked or self._unblocked_at_ms is None:
            self._unblocked_at_ms = now_ms
        self._was_blocked = is_blocked
