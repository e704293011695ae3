"""Transactions that a program decides: it reads, thinks, writes, and all of it holds or nothing."""

from collections.abc import Awaitable, Callable
from typing import Any, Self, TypeVar

from ..kv.client.dialogues import Dialogue
from ..kv.client.draft import Draft
from ..kv.client.op import Text, key_of, value_of
from ..kv.client.outcomes import rejected
from ..kv.commands.command import Rejected, Signed
from ..kv.commands.delete import Delete
from ..kv.commands.increment import Increment
from ..kv.commands.put import Append, Put
from ..kv.commands.validate import SizeLimits
from .errors import Conflict, error_of

T = TypeVar("T")

ATTEMPTS_MAX = 32
"""A transaction that was overtaken so often gives up: Conflict."""

PAUSE_S = 0.002
"""After each attempt it waits up to this much longer, so that one of many comes through."""


class TransactionWrites:
    """What a transaction will write; nothing is sent before its end."""

    def __init__(self, draft: Draft, space: bytes | None) -> None:
        """`space` None: that of the clerk that the transaction belongs to."""
        self._draft = draft
        self._space = space

    def put(self, key: Text, value: Text) -> None:
        """Set the value of a key."""
        self._draft.write(Put(key_of(key), value_of(value)), self._space)

    def append(self, key: Text, value: Text) -> None:
        """Add to the end of a value, a missing key being empty."""
        self._draft.write(Append(key_of(key), value_of(value)), self._space)

    def increment(self, key: Text, amount: int = 1) -> None:
        """Add to a number in decimal digits, a missing key being 0."""
        self._draft.write(Increment(key_of(key), Signed(amount)), self._space)

    def delete(self, key: Text) -> None:
        """Remove a key."""
        self._draft.write(Delete(key_of(key)), self._space)


class OpenTransaction(TransactionWrites):
    """What Clerk.transact and Clerk.transaction give a program."""

    def __init__(
        self, ask: Callable[[Dialogue[Any]], Any], draft: Draft, space: bytes | None = None
    ) -> None:
        super().__init__(draft, space)
        self._ask = ask

    def space(self, name: Text) -> "OpenTransaction":
        """The same transaction for the keys of that space, or with "" for those of none."""
        return OpenTransaction(self._ask, self._draft, self._draft.space_of(name))

    def get(self, key: Text, default: Any = b"") -> Any:  # noqa: ANN401 - as that of a dict
        """The value of a key, as if all writes so far were done."""
        return self._ask(self._draft.get(key, default, self._space))

    def scan(
        self, prefix: Text | None = None, first: Text = b"", last: Text = b""
    ) -> list[tuple[bytes, bytes]]:
        """The keys and values with a prefix, or from `first` up to `last`."""
        found: list[tuple[bytes, bytes]] = self._ask(
            self._draft.scan(prefix, first, last, self._space)
        )
        return found

    def commit(self) -> bool:
        """Write; False, and nothing is written, if something that was read has changed."""
        return bool(self._ask(self._draft.commit()))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None and not self.commit():
            raise conflict()


class AsyncOpenTransaction(TransactionWrites):
    """The same for an AsyncClerk."""

    def __init__(
        self,
        ask: Callable[[Dialogue[Any]], Awaitable[Any]],
        draft: Draft,
        space: bytes | None = None,
    ) -> None:
        super().__init__(draft, space)
        self._ask = ask

    def space(self, name: Text) -> "AsyncOpenTransaction":
        """The same transaction for the keys of that space, or with "" for those of none."""
        return AsyncOpenTransaction(self._ask, self._draft, self._draft.space_of(name))

    async def get(self, key: Text, default: Any = b"") -> Any:  # noqa: ANN401 - as that of a dict
        """The value of a key, as if all writes so far were done."""
        return await self._ask(self._draft.get(key, default, self._space))

    async def scan(
        self, prefix: Text | None = None, first: Text = b"", last: Text = b""
    ) -> list[tuple[bytes, bytes]]:
        """The keys and values with a prefix, or from `first` up to `last`."""
        found: list[tuple[bytes, bytes]] = await self._ask(
            self._draft.scan(prefix, first, last, self._space)
        )
        return found

    async def commit(self) -> bool:
        """Write; False, and nothing is written, if something that was read has changed."""
        return bool(await self._ask(self._draft.commit()))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None and not await self.commit():
            raise conflict()


def conflict() -> Conflict:
    """What to raise when somebody else was faster."""
    return Conflict(b"", "something that the transaction has read was changed: nothing was written")


def impossible(error: Rejected) -> Exception:
    """What to raise for a write that the transaction's own reads show to be impossible."""
    return error_of(rejected(error.code, error.limit), (), SizeLimits())
