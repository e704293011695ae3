# Generated from client/async_txn.py by `python -m tests.unasync`. Do not edit.
"""Interactive transactions: read, decide, and commit all writes or none."""

from typing import Any, Generic, Self, TypeVar, overload

from ..actors.clerk.threaded import Transport
from ..kv.clerk import op
from ..kv.clerk.op import Duration, Text
from ..kv.clerk.op.requests import bind
from ..kv.clerk.op.values import UNSET, Codec, V, decode_value, encode_key, space_name
from ..kv.clerk.outcomes import rejected
from ..kv.clerk.txn import Steps, TxnBuffer
from ..kv.commands.command import Rejected
from ..kv.commands.validate import SizeLimits
from .errors import (
    Compacted,
    Conflict,
    KvorumError,
    OutcomeUnknown,
    TransactionClosed,
    Unavailable,
    make_error,
)
from .hints import ProcessLocal
from .link import drive

T = TypeVar("T")


class Transaction(ProcessLocal, Generic[V]):
    """An optimistic transaction; see `Clerk.transact` and `Clerk.transaction`.

    Reads see the transaction's own writes. Writes are buffered until the
    commit, which succeeds only if nothing that was read has changed. Once it has been committed or
    discarded, every method raises `TransactionClosed`.

    All reads see one revision, except that each shard key of a sharded space has its own. If such
    reads were inconsistent, the transaction ends with a conflict, even if its code raised an error.
    """

    def __init__(
        self, transport: Transport, buffer: TxnBuffer, space: bytes, codec: Codec[V]
    ) -> None:
        self._transport = transport
        self._buffer = buffer
        self._space = space
        self._codec = codec

    def space(self, name: Text) -> "Transaction[V]":
        """Return a view of this transaction on another named keyspace; "" is the default one.

        Raises:
            ValueError: The name is longer than 64 bytes.
        """
        space = space_name(name) if name else b""
        return Transaction(self._transport, self._buffer, space, self._codec)

    @overload
    def get(self: "Transaction[bytes]", key: Text) -> bytes: ...
    @overload
    def get(self: "Transaction[str]", key: Text) -> str: ...
    @overload
    def get(self, key: Text) -> V | None: ...
    @overload
    def get(self, key: Text, default: T) -> V | T: ...
    def get(self, key: Text, default: object = UNSET) -> object:
        """Return a key's value. A missing key yields `default`, or the codec's empty value.

        Raises:
            Compacted: The revision that the transaction reads has been compacted.
            NotANumber: This transaction has incremented the key, but its value is not a 64-bit
                integer or the result would overflow.
        """
        encoded = encode_key(key)
        value = self._run(self._buffer.get(encoded, self._space))
        if value is None:
            return self._codec.empty if default is UNSET else default
        return decode_value(self._codec, encoded, value)

    def scan(
        self, prefix: Text | None = None, *, start: Text = b"", end: Text = b""
    ) -> list[tuple[bytes, V]]:
        """Return the keys and values with a prefix, or in `[start, end)`, in key order.

        The commit fails if any key in the range changes, including a new one.

        Raises:
            Compacted: The revision that the transaction reads has been compacted.
            NotANumber: This transaction has incremented a key in the range, but its value is not a
                64-bit integer or the result would overflow.
            ValueError: Both a prefix and `start` or `end` were given.
        """
        pairs = self._run(self._buffer.scan(prefix, start, end, self._space))
        return [(key, decode_value(self._codec, key, value)) for key, value in pairs]

    def put(self, key: Text, value: V | Text, *, ttl: Duration | None = None) -> None:
        """Set a key's value. The key expires after `ttl` (seconds or a timedelta), if given."""
        self._write(op.put(key, value, ttl=ttl))

    def append(self, key: Text, value: Text) -> None:
        """Append to a key's value. A missing key counts as empty.

        Raises:
            TypeError: The codec is neither bytes nor text.
        """
        self._write(op.append(key, value))

    def increment(self, key: Text, amount: int = 1) -> None:
        """Add to a counter. A missing key counts as 0.

        The increment is buffered until the commit. If the value is not a 64-bit integer, or the
        result would overflow, `NotANumber` is raised when the key is next read or at the commit.

        Raises:
            TypeError: The codec does not support counters, as with msgpack.
        """
        self._write(op.increment(key, amount))

    def delete(self, key: Text) -> None:
        """Delete a key."""
        self._write(op.delete(key))

    def commit(self) -> bool:
        """Apply all writes atomically. Return False, and write nothing, on a conflict.

        Raises:
            NotANumber: An incremented key does not hold a 64-bit integer, or would overflow.
            TooLarge: A key or value is too large, there are more than 1,024 reads or 1,024 writes,
                or the request exceeds its size limit.
            OutcomeUnknown: The commit was sent but not confirmed, and may have been applied.
        """
        self._check_open()
        try:
            return self._run(self._buffer.commit())
        except KvorumError as error:
            self._buffer.on_commit_failed(error)
            raise
        except BaseException:
            self._buffer.on_commit_failed(OutcomeUnknown("the commit was interrupted"))
            raise

    def __enter__(self) -> Self:
        self._check_open()
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is not None:
            if not self._discard(error_type):
                raise Conflict("the transaction read inconsistent values; nothing was written")
            return
        if self._buffer.is_open:
            self.commit()
        if self._buffer.committed is False:
            raise Conflict("a key that the transaction read has changed; nothing was written")

    def __repr__(self) -> str:
        return f"<Transaction {'open' if self._buffer.is_open else 'closed'}>"

    def _discard(self, error_type: type[BaseException]) -> bool:
        """Close the transaction after an error. Return False if its reads may be the cause."""
        buffer = self._buffer
        buffer.close()
        is_interrupt = not issubclass(error_type, Exception)
        if (
            is_interrupt
            or issubclass(error_type, Unavailable)
            or buffer.committed
            or buffer.commit_error
        ):
            return True
        try:
            return self._drive(buffer.check_reads())
        except Compacted:
            return False

    def _include(self, request: op.Request[Any]) -> None:
        self._check_open()
        self._buffer.include(request)

    def _write(self, request: op.Request[Any]) -> None:
        self._check_open()
        command: Any = bind(request, b"", self._codec).command
        self._buffer.write(command, self._space)

    def _run(self, steps: Steps[T]) -> T:
        self._check_open()
        return self._drive(steps)

    def _drive(self, steps: Steps[T]) -> T:
        try:
            return drive(steps, self._transport.call)
        except Rejected as error:
            raise make_error(rejected(error.code, error.limit), None, SizeLimits()) from None

    def _check_open(self) -> None:
        if not self._buffer.is_open:
            raise TransactionClosed(
                "this transaction has already been committed or discarded; start a new one"
            )
