"""Interactive transactions: read, decide, and commit all writes or none."""

from typing import Self, overload

from ..actors.clerk.aio import AsyncTransport
from ..kv.clerk.op import Text
from ..kv.clerk.op.values import UNSET, Unset, decode_value, encode_key
from ..kv.clerk.outcomes import rejected
from ..kv.clerk.txn_buffer import RequestProcedure
from ..kv.commands.command import Rejected
from ..kv.commands.validate import SizeLimits
from ..kv.commands.work import WRITE_STEPS_MAX
from .base import BaseTransaction
from .errors import Compacted, Conflict, KvorumError, OutcomeUnknown, TooLarge, make_error
from .link import drive


class AsyncTransaction[V = bytes](BaseTransaction[AsyncTransport, V]):
    """An optimistic transaction; see `AsyncClerk.transact` and `AsyncClerk.transaction`.

    Reads see the transaction's own writes. Writes are buffered until the
    commit, which succeeds only if nothing that was read has changed. Once it has been committed or
    discarded, every method raises `TransactionClosed`.

    All reads see one revision, except that each shard key of a sharded space has its own. If such
    reads were inconsistent, the transaction ends with a conflict, even if its code raised an error.
    """

    @overload
    async def get(self: AsyncTransaction[bytes], key: Text) -> bytes: ...
    @overload
    async def get(self: AsyncTransaction[str], key: Text) -> str: ...
    @overload
    async def get(self, key: Text) -> V | None: ...
    @overload
    async def get[T](self, key: Text, default: T) -> V | T: ...
    async def get[T](self, key: Text, default: T | Unset = UNSET) -> V | T | None:  # type: ignore[misc]
        """Return a key's value. A missing key yields `default`, or the codec's empty value.

        Raises:
            Compacted: The revision that the transaction reads has been compacted.
            NotANumber: This transaction has incremented the key, but its value is not a 64-bit
                integer or the result would overflow.
        """
        encoded = encode_key(key)
        value = await self._run(self._buffer.get(encoded, self._space))
        if value is None:
            return self._codec.empty if default is UNSET else default
        return decode_value(self._codec, encoded, value)

    async def scan(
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
        pairs = await self._run(self._buffer.scan(prefix, start, end, self._space))
        return [(key, decode_value(self._codec, key, value)) for key, value in pairs]

    async def commit(self) -> bool:
        """Apply all writes atomically. Return False, and write nothing, on a conflict.

        Raises:
            NotANumber: An incremented key does not hold a 64-bit integer, or would overflow.
            TooLarge: A key or value is too large, there are more than 1,024 reads or 1,024 writes,
                or the request exceeds its size limit.
            OutcomeUnknown: The commit was sent but not confirmed, and may have been applied.
        """
        self._check_open()
        try:
            return await self._commit()
        except KvorumError as error:
            self._buffer.on_commit_failed(error)
            raise
        except BaseException:
            self._buffer.on_commit_failed(OutcomeUnknown("the commit was interrupted"))
            raise

    async def __aenter__(self) -> Self:
        self._check_open()
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, *_: object) -> None:
        if error is not None:
            if not await self._discard(error):
                raise Conflict("the transaction read inconsistent values; nothing was written")
            return
        if self._buffer.is_open:
            await self.commit()
        if self._buffer.committed is False:
            raise Conflict("a key that the transaction read has changed; nothing was written")

    async def _commit(self) -> bool:
        try:
            return await self._drive(self._buffer.commit())
        except TooLarge as error:
            if error.limit != WRITE_STEPS_MAX or not self._buffer.has_scanned:
                raise
        try:
            return await self._drive(self._buffer.commit_by_contents())
        except TooLarge:  # a new attempt has less history to check
            self._buffer.on_conflict()
            return False

    async def _discard(self, error: BaseException) -> bool:
        """Close the transaction after an error. Return False if its reads may be the cause."""
        self._buffer.close()
        try:
            return self._is_final(error) or await self._drive(self._buffer.check_reads())
        except Compacted:
            return False

    async def _run[T](self, procedure: RequestProcedure[T]) -> T:
        self._check_open()
        return await self._drive(procedure)

    async def _drive[T](self, procedure: RequestProcedure[T]) -> T:
        try:
            return await drive(procedure, self._transport.call)
        except Rejected as error:
            raise make_error(rejected(error.code, error.limit), None, SizeLimits()) from None
