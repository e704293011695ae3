"""The changes that a write can make to leases."""

from msgspec.structs import replace

from ...messages.access import OPERATOR, WRITE
from ...messages.errors import ErrorCode
from ...messages.history import KEY, KeyRange
from ...messages.meta import INDEX_DATABASE, expiry_key
from ..commands.command import Rejected, Sliced, complete
from . import index
from .key_writer import BaseTxn, SpaceWriter
from .leases import LEASE_BYTES, LeaseState, encode_lease


class LeaseWriter:
    """Grants, renews and revokes leases within a transaction.

    Any user may grant a lease, and becomes its owner. A lease that was granted without a login has
    no owner, so only the permissions for its keys protect it.

    Attributes:
        changes: A dict from lease ID to its new state, or to None if it was revoked.
    """

    def __init__(self, txn: BaseTxn) -> None:
        self.changes: dict[int, LeaseState | None] = {}
        self._txn = txn
        self._last_id = txn.machine.leases.last_id
        self._gained = 0  # the user's leases that were granted, minus those revoked

    def grant(self, lease: int, ttl_ms: int) -> int:
        txn = self._txn
        txn.check_quota()
        if txn.lease(lease) is not None:
            return 0
        quota = txn.machine.settings.quotas.leases_per_user
        if (
            quota
            and txn.user != OPERATOR
            and txn.machine.leases.owned[txn.user] + self._gained >= quota
        ):
            raise Rejected(ErrorCode.LEASE_QUOTA_EXCEEDED, quota)
        if not quota:
            self._check_share(LEASE_BYTES * (self._gained + 1), txn.user)
        self._gained += 1
        lease = lease or self._allocate()
        self._store(lease, LeaseState(max(1, ttl_ms), txn.now_ms, txn.user))
        txn.on_granted()
        return lease

    def restore(self, lease: int, ttl_ms: int) -> None:
        state = self._txn.lease(lease) or LeaseState(0, 0, None)
        self._store(lease, replace(state, ttl_ms=max(1, ttl_ms), renewed_ms=self._txn.now_ms))

    def reissue(self, lease: int, *, recreate_keys: bool = False) -> Sliced[None]:
        """Move a lease's keys to a new lease with the full TTL, so that its holder loses it.

        `recreate_keys` also fails the fences that compare a create revision, as etcd's clients do.
        """
        txn = self._txn
        if (state := txn.lease(lease)) is None:
            return
        if state.pin:  # each region moves its own keys
            state = replace(state, pin=txn.next_pin, replaces=(*state.replaces, (lease, state.pin)))
        successor = self._allocate()
        self.changes[lease] = None
        txn.write_index(index.lease_key(lease), None)
        self._store(successor, replace(state, renewed_ms=txn.now_ms))
        rest: KeyRange | None = index.attachments(lease)
        while rest is not None:
            rows, rest, work = txn.index_chunk(rest)
            for space_id, key in (index.attachment_in(row[KEY]) for row in rows):
                if space := txn.catalog.space_by_id(space_id):
                    SpaceWriter(txn, space).reattach(key, successor, recreate=recreate_keys)
                else:
                    txn.write_index(expiry_key(lease, space_id, key), None)
            yield work + 16 * (1 + len(rows))

    def renew(self, lease: int) -> int:
        state = self._txn.lease(lease)
        if state is None:
            return 0
        if not self._txn.may_renew(lease, self._txn.user):
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        self.changes[lease] = replace(state, renewed_ms=self._txn.now_ms)
        return state.ttl_ms

    def pin(self, lease: int, space: bytes, key: bytes) -> int:
        txn = self._txn
        if txn.guard is not None:
            txn.guard.check_key(WRITE, space, key)
        if (state := txn.lease(lease)) is None:
            return 0
        txn.check_quota()
        self.check_may_attach(lease)
        ranges = {name: (name, first, last) for name, first, last in txn.sharded_keys(state)}
        _, first, last = ranges.get(space, (space, key, key))
        ranges[space] = space, min(first, key), max(last, key)
        pinned = replace(state, pin=state.pin or txn.next_pin, ranges=tuple(ranges.values()))
        if pinned != state:
            self._check_share(pinned.size - state.size, state.owner)
            self._store(lease, pinned)
        return pinned.pin

    def revoke(self, lease: int) -> Sliced[bool]:
        txn = self._txn
        state = txn.lease(lease)
        if state is None:
            return False
        if not self._controls(state):
            txn.check_sharded_keys(state)
        keyspace = txn.machine.keyspaces[INDEX_DATABASE]
        count = 0
        spaces = {space.id: SpaceWriter(txn, space) for space in txn.catalog.spaces.values()}
        rest: KeyRange | None = index.attachments(lease)
        while rest is not None:
            rows, rest, work = keyspace.scan(*rest, values=False)
            attachments = [index.attachment_in(row[KEY]) for row in rows]
            if not self._controls(state):
                txn.check_attachments(WRITE, attachments)
            for space_id, key in attachments:
                if space_id in spaces:
                    count += spaces[space_id].delete_unchecked(key)
                else:  # the space was dropped, and only the index row is left
                    txn.write_index(expiry_key(lease, space_id, key), None)
            yield work + 8 * len(rows)
        is_foreign = state.owner is not None and not self._controls(state)
        if is_foreign and not (count or txn.sharded_keys(state)):
            raise Rejected(ErrorCode.PERMISSION_DENIED)
        txn.steps += count
        self._gained -= state.owner == txn.user
        self.changes[lease] = None
        txn.write_index(index.lease_key(lease), None)
        return True

    def check_may_attach(self, lease: int) -> None:
        """Reject the command unless the lease exists and the user may attach a key to it.

        As in etcd, the user needs write permission for the keys that are already attached to the
        lease. For speed, only the first of them is checked. The lease's owner and administrators
        are exempt.
        """
        txn = self._txn
        state = txn.lease(lease)
        if state is None:
            raise Rejected(ErrorCode.LEASE_NOT_FOUND)
        if txn.guard is not None and not self._controls(state):
            for name, key, _ in txn.sharded_keys(state):
                txn.guard.check_key(WRITE, name, key)
            first = complete(txn.index_keys(index.attachments(lease), 1))
            txn.check_attachments(WRITE, list(map(index.attachment_in, first)))

    def commit(self) -> None:
        """Apply this transaction's lease grants, renewals and revocations to the lease table."""
        self._txn.machine.leases.commit(self.changes, self._last_id)

    def _allocate(self) -> int:
        self._last_id += 1
        while self._txn.lease(self._last_id) is not None:  # a client chose it
            self._last_id += 1
            self._txn.steps += 1
        return self._last_id

    def _store(self, lease: int, state: LeaseState) -> None:
        self.changes[lease] = state
        key = index.lease_key(lease)
        row = encode_lease(state)
        self._txn.write_index(key, row)
        self._txn.on_leased(key, len(row))

    def _check_share(self, size: int, owner: bytes | None) -> None:
        if self._txn.user != OPERATOR and not self._txn.machine.leases.shares.allows(owner, size):
            raise Rejected(ErrorCode.SHARE_EXCEEDED)

    def _controls(self, state: LeaseState) -> bool:
        """Return whether the user owns a lease or is an administrator."""
        return self._txn.guard is None or state.owner == self._txn.user
