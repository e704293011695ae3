"""Each call of etcd's API is made with the rights of the user whose token it carries.

A token is the user's name and the secret that its password stands for. So every gateway knows it,
also one that has just started, and it is worth nothing once the password is changed.
"""

import asyncio
from asyncio import Future
from contextvars import ContextVar
from typing import TypeVar

from kvorum.actors.clerk.arguments import Target
from kvorum.actors.clerk.async_clerk import AsyncClerk
from kvorum.actors.clerk.errors import NotAllowed
from kvorum.gateways.etcd.calls import Context
from kvorum.gateways.etcd.services.errors import AUTH_FAILED, INVALID_TOKEN, failed
from kvorum.kv.client.server_choice import Credentials
from kvorum.kv.commands.definition import Request

T = TypeVar("T")

CALLERS_MAX = 100
"""The most users with connections of their own. Beyond it, a token that no node has accepted is
dropped first, as anybody can invent tokens; else the one that was idle longest."""

TOKEN: ContextVar[str] = ContextVar("token", default="")
"""The token of the current call; empty if it has none."""


class CallerClerk(AsyncClerk):
    """Passes each call to the clerk of its user; a call without a token is anonymous."""

    def __init__(self, target: Target) -> None:
        """The operator of the target speaks for users that a certificate names."""
        self._operator = target.credentials
        self.target = target._replace(credentials=None)
        self._nobody = AsyncClerk(self.target)
        self._router = self._nobody._router  # noqa: SLF001 - for the clerks of spaces
        self._renewals = self._nobody._renewals  # noqa: SLF001
        self._users: dict[str, AsyncClerk] = {}  # by token, the latest one last

    @property
    def token(self) -> str:
        """The token of the current call."""
        return TOKEN.get()

    @property
    def revision(self) -> int:
        """The latest revision that any answer has reported."""
        return max(self._nobody.revision, self._present().revision)

    def enter(self, context: Context) -> None:
        """A call begins."""
        metadata = context.metadata
        token = metadata.get("token") or metadata.get("authorization", "")
        if not token and context.certified and self._operator:
            token = f"{context.certified}.{self._operator.secret.hex()}"
        TOKEN.set(token)

    def call(self, request: Request[T]) -> Future[T]:
        """Make a call as the current user."""
        return self._present().call(request)

    def another(self) -> AsyncClerk:
        """Another clerk of the present user; close it."""
        return AsyncClerk(self.target, login=_credentials(self.token))

    async def user(self) -> str:
        """The caller's name, as the nodes have confirmed it; empty for an unknown caller."""
        await self.spaces()  # any question that every user may ask
        return self.token.rpartition(".")[0]

    async def log_in(self, name: str, password: str) -> str:
        """The token of a user.

        The login has a thread and a loop of its own: hashing a password takes 50 ms of a core.
        """
        return await asyncio.to_thread(asyncio.run, self._log_in(name, password))

    async def _log_in(self, name: str, password: str) -> str:
        async with AsyncClerk(self.target, login=(name, password)) as clerk:
            try:
                await clerk.spaces()  # any question that every user may ask
            except NotAllowed:
                raise failed(AUTH_FAILED) from None
            return f"{name}.{clerk.secret.hex()}"

    def close(self) -> None:
        """End the calls of all users."""
        for clerk in (self._nobody, *self._users.values()):
            clerk.close()

    def _present(self) -> AsyncClerk:
        if not self.token:
            return self._nobody
        clerk = self._users.pop(self.token, None) or self.another()
        if len(self._users) >= CALLERS_MAX:
            unproven = (token for token, found in self._users.items() if not found.revision)
            self._users.pop(next(unproven, next(iter(self._users)))).close()
        self._users[self.token] = clerk
        return clerk


def _credentials(token: str) -> Credentials | None:
    name, _, secret = token.rpartition(".")
    if not token:
        return None
    try:
        return Credentials(name, secret=bytes.fromhex(secret) or b"none")
    except ValueError:
        raise failed(INVALID_TOKEN) from None
