"""Commands that write the value of one key."""

from typing import NamedTuple

from ...messages.errors import ErrorCode
from .command import Key, Rejected, SpaceName, Txn, Value

KEEP_VALUE, KEEP_LEASE, MUST_EXIST = 1, 2, 4
"""The option bits of PutWithOptions. KEEP_VALUE implies MUST_EXIST."""

REWRITTEN_BYTES_PER_STEP = 256
"""Keeping a value writes it again, which a tiny request must not get for free."""


class Put(NamedTuple):
    """Set a key's value and detach the key from any lease."""

    key: Key
    value: Value
    space: SpaceName = None

    def apply(self, txn: Txn) -> None:
        txn.keys(self.space).put(self.key, self.value)


class PutWithOptions(NamedTuple):
    """Set a key's value, its lease, or both."""

    key: Key
    value: Value
    lease: int  # 0 for none
    ttl_ms: int  # if not 0, grant a lease with this TTL for the key
    options: int
    space: SpaceName = None

    def apply(self, txn: Txn) -> None:
        key, value, lease, ttl_ms, options, space = self
        keys = txn.keys(space)
        record = keys.record(key) if options else None
        if record is None and options & (KEEP_VALUE | MUST_EXIST):
            raise Rejected(ErrorCode.KEY_NOT_FOUND)
        if ttl_ms:
            lease = txn.leases().grant(lease, ttl_ms)
        if record is not None and options & KEEP_VALUE:
            value = Value(record.value)
            txn.steps += len(value) // REWRITTEN_BYTES_PER_STEP
        if record is not None and options & KEEP_LEASE:
            lease = record.lease
        keys.put(key, value, lease)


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
