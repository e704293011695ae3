"""Commands that write the value of one key."""

from typing import NamedTuple

from ...messages.errors import ErrorCode
from .command import Key, Rejected, SpaceName, Txn, Value, expiry_after
from .spec import Kind, Scope, always, declare

KEEP_VALUE, KEEP_LEASE, MUST_EXIST = 1, 2, 4
"""The option bits of PutWithOptions. KEEP_VALUE implies MUST_EXIST; KEEP_LEASE also keeps a TTL."""

NO_HEADROOM = 8
"""An option bit of PutWithOptions and Grant: a full store refuses the write, as etcd does."""

KEEP_EARLIER = 16
"""An option bit of PutWithOptions: the key keeps a TTL that ends before the new one."""


@declare(1, Kind.WRITE, Scope.KEY, adds_data=True, runs_while_paused=True, returns_revision=True)
class Put(NamedTuple):
    """Set a key's value and clear its lease or TTL.

    A put that cannot be rejected, which is the normal case, never reaches `apply`. The state
    machine stores such puts together, with the same effect: see `WriteExecutor._queue_puts`.
    """

    key: Key
    value: Value
    space: SpaceName = None

    def apply(self, txn: Txn) -> None:
        txn.keys(self.space).put(self.key, self.value)


def _is_leased(put: PutWithOptions) -> bool:
    sets_lease = put.lease != 0 and not put.ttl_ms
    return sets_lease or bool(put.options & KEEP_LEASE)


@declare(
    10,
    Kind.WRITE,
    Scope.KEY,
    adds_data=True,
    returns_revision=True,
    is_leased=_is_leased,
    refuses_headroom=lambda put: bool(put.options & NO_HEADROOM),
    rewrites=lambda put: bool(put.options & KEEP_VALUE),
    needs_pin=lambda put: put.lease != 0,
)
class PutWithOptions(NamedTuple):
    """Set a key's value, its lease or TTL, or both."""

    key: Key
    value: Value
    lease: int  # 0 for none
    ttl_ms: int  # if not 0, the key expires after this long, and `lease` is ignored
    options: int
    space: SpaceName = None

    def apply(self, txn: Txn, pin: int = 0) -> None:
        key, value, lease, ttl_ms, options, space = self
        keys = txn.keys(space)
        record = keys.record_to_replace(key) if options & ~NO_HEADROOM else None
        if record is None and options & (KEEP_VALUE | MUST_EXIST):
            if lease and not (ttl_ms or pin) and txn.lease_times(lease) is None:
                raise Rejected(ErrorCode.LEASE_NOT_FOUND)  # etcd reports this first
            raise Rejected(ErrorCode.KEY_NOT_FOUND)
        expiry = expiry_after(txn, ttl_ms) or lease
        if record is not None and options & KEEP_VALUE:
            value = Value(record.value)
            txn.charge_rewrite(len(value))
        if record is not None and options & KEEP_LEASE:
            expiry, pin = record.expiry, 0
        if record is not None and options & KEEP_EARLIER and expiry < record.expiry < 0:
            expiry = record.expiry
        keys.put(key, value, expiry, pin)


@declare(2, Kind.WRITE, Scope.KEY, adds_data=True, returns_revision=True, rewrites=always)
class Append(NamedTuple):
    """Append to a key's value, creating the key if it does not exist."""

    key: Key
    value: Value
    space: SpaceName = None

    def apply(self, txn: Txn) -> None:
        keys = txn.keys(self.space)
        if keys.size(self.key) + len(self.value) > keys.value_bytes_max:
            raise Rejected(ErrorCode.TOO_LARGE, keys.value_bytes_max)
        keys.append(self.key, self.value)
