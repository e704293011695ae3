"""Each call of etcd's API is made with the rights of the user whose token it carries.

A token holds a login: the user's name, a dot, and the secret that its password stands for. The
nodes check that login, so a token is worth nothing once the password is changed.
"""

import asyncio
import secrets
from contextvars import ContextVar
from time import time

from ....actors.clerk.aio import AsyncTransport
from ....client import Target
from ....client.async_clerk import AsyncClerk
from ....client.errors import PermissionDenied
from ....kv.client.login import Credentials
from ..calls import Context
from .errors import AUTH_FAILED, failed
from .tokens import Tokens

CALLERS_MAX = 100
"""The most users with connections of their own; the one that was idle longest is dropped."""

LOGIN: ContextVar[str] = ContextVar("login", default="")
"""The login of the current call; empty if it has none."""

INVALID_CREDENTIALS = ".00"
"""The login of every forged or expired token. The nodes refuse it where a call needs a user;
Authenticate needs none, and some clients send their expired token with it."""


class CallerClerk(AsyncClerk):
    """Passes each call to the clerk of its user; a call without a token is anonymous."""

    def __init__(self, target: Target) -> None:
        """The operator of the target speaks for users that a certificate names."""
        self._operator = target.credentials
        self._tokens = Tokens(self._operator.secret if self._operator else secrets.token_bytes())
        self._target = target._replace(credentials=None)
        self._nobody = AsyncClerk(self._target)
        self._space, self._codec = b"", self._nobody.codec
        self._users: dict[str, AsyncClerk] = {}  # by login, the latest one last

    @property
    def login(self) -> str:
        """The login of the current call."""
        return LOGIN.get()

    @property
    def revision(self) -> int:
        """The latest revision that any answer has reported."""
        return max(self._nobody.revision, self._present().revision)

    def enter(self, context: Context) -> None:
        """A call begins."""
        metadata = context.metadata
        token = metadata.get("token") or metadata.get("authorization", "")
        if token:
            LOGIN.set(self._tokens.use(token, time()) or INVALID_CREDENTIALS)
        elif context.common_name and self._operator:
            LOGIN.set(f"{context.common_name}.{self._operator.secret.hex()}")
        else:
            LOGIN.set("")

    @property
    def _transport(self) -> AsyncTransport:  # type: ignore[override]
        return self._present()._transport  # noqa: SLF001

    def another(self) -> AsyncClerk:
        """Another clerk of the present user; close it."""
        return AsyncClerk(self._target, login=_credentials(self.login))

    async def user(self) -> str:
        """The caller's name, as the nodes have confirmed it; empty for an unknown caller."""
        await self.spaces()  # any question that every user may ask
        return self.login.rpartition(".")[0]

    async def log_in(self, name: str, password: str) -> str:
        """The token of a user.

        The login has a thread and a loop of its own: hashing a password takes 50 ms of a core.
        """
        login = await asyncio.to_thread(asyncio.run, self._log_in(name, password))
        return self._tokens.issue(login, time())

    async def _log_in(self, name: str, password: str) -> str:
        async with AsyncClerk(self._target, login=(name, password)) as clerk:
            try:
                await clerk.spaces()  # any question that every user may ask
            except PermissionDenied:
                raise failed(AUTH_FAILED) from None
            assert clerk.credentials is not None
            return f"{name}.{clerk.credentials.secret.hex()}"

    def close(self) -> None:
        """End the calls of all users."""
        for clerk in (self._nobody, *self._users.values()):
            clerk.close()

    def _present(self) -> AsyncClerk:
        if not self.login:
            return self._nobody
        clerk = self._users.pop(self.login, None) or self.another()
        if len(self._users) >= CALLERS_MAX:
            self._users.pop(next(iter(self._users))).close()
        self._users[self.login] = clerk
        return clerk


def _credentials(login: str) -> Credentials | None:
    name, _, secret = login.rpartition(".")
    return Credentials(name, secret=bytes.fromhex(secret) or b"none") if login else None
