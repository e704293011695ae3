"""Runs each call with the permissions of the user who made it.

A token contains a login: the user name, a dot, and the secret derived from the user's password. The
nodes verify the login themselves, so changing the password invalidates the token.
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from time import time
from typing import Any, NamedTuple

from msgspec import Struct

from ....client import (
    AsyncClerk,
    Credentials,
    ErrorCode,
    KvorumError,
    NoSuchSpace,
    PermissionDenied,
    Request,
    op,
)
from ....client.admin.nodes import ask_all
from ....client.link import perform
from ....config import split_endpoint
from ....kv.clerk.login import Forwarding
from ....kv.clerk.op.admin import backup_record
from ....kv.commands.audit import RecordDenial
from ....kv.commands.command import Name, Value
from ....messages.access import AUTH_ENABLED, USERS
from ....messages.client import STALE, Counters, CountersRequest
from ....messages.client_codec import TEXT_BYTES_MAX
from ....messages.health import health_of
from ..calls import Context
from .clerks import ClerkKey, ClerkPool
from .errors import AUTH_FAILED, failed
from .hashing import Hashing
from .passwords import convert_password, etcd_hash, keep_etcd_hash
from .tokens import TokenLifetime, Tokens

IDLE_CLERKS_MAX = 100
"""The most Kvorum clients that are kept open for users who have no call in progress."""

WATCHES_PER_CLERK_MAX = 16_000
"""The most watches that share one Kvorum client. It is just below a node's limit per connection."""

CHECK_TIMEOUT_S = 1.0

INVALID_LOGIN = "(invalid token).00"
"""The login used for a call with a forged or expired token. The nodes always reject it.

The gateway does not reject such a token itself, because some clients send their expired token with
Authenticate, which must succeed.
"""

AUDITED_METHODS = frozenset(
    {
        *("AuthEnable", "AuthDisable", "UserAdd", "UserDelete", "UserChangePassword"),
        *("UserGrantRole", "UserRevokeRole", "RoleAdd", "RoleDelete"),
        *("RoleGrantPermission", "RoleRevokePermission", "Snapshot", "MoveLeader"),
        *("MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote"),
    }
)
"""These use a Kvorum client that tells the nodes the caller's address, for the audit log."""

SECRETS_CHECK_S = 0.1
"""How often a gateway that handles tokens checks whether the cluster key was rotated."""


class _Current(Struct, frozen=True):
    """The call that the current task serves."""

    login: str = ""
    method: str = ""
    peer: str = ""
    clerk: AsyncClerk | None = None  # None for the client that anonymous calls share


_NO_CALL = _Current()
_current = ContextVar("current", default=_NO_CALL)


class Call(NamedTuple):
    """Describes an etcd call for the audit log."""

    user: str  # empty without a valid token or certificate
    method: str
    peer: str  # empty if the gateway made the call itself


class Callers:
    """Identifies the user of the current etcd call, and provides a Kvorum client for that user.

    Args:
        operator: The gateway's own Kvorum client. If this client has the administrator's secret,
            the secret is used to encrypt auth tokens and to log in users who present a TLS client
            certificate.
        lifetime: When auth tokens expire.
    """

    def __init__(self, operator: AsyncClerk, lifetime: TokenLifetime) -> None:
        self._credentials = operator.target.credentials or Credentials()
        self._operator = operator
        self._operator_secret = self._credentials.secret
        self._tokens = Tokens(self._operator_secret or secrets.token_bytes(), lifetime=lifetime)
        self._has_cluster_key = bool(self._operator_secret) and not self._credentials.user
        self._reports: set[asyncio.Task[None]] = set()
        self._secrets_checked_at = 0.0
        self._hashing = Hashing()
        # Stands for the gateway's own secret in a login. It is random, so that a token that was
        # forged with an old cluster key cannot refer to the new one.
        self._voucher = secrets.token_hex()
        self._anonymous = self._connect("")
        self._pool = ClerkPool(self._connect, IDLE_CLERKS_MAX)
        self._watch_clerks: dict[str, Counter[AsyncClerk]] = {}  # login -> watches per client

    def enter(self, method: str, context: Context) -> ClerkKey | None:
        """Identify the user of a call from its auth token or TLS client certificate.

        The identity applies to the current asyncio task or callback, and to any tasks that it
        starts from now on. Pass the result to `leave` when the call has ended.
        """
        metadata = context.metadata
        token = metadata.get(b"token") or metadata.get(b"authorization")
        if token:
            text = token.decode("latin-1").removeprefix("Bearer ")
            now_s = time()
            if abs(now_s - self._secrets_checked_at) >= SECRETS_CHECK_S:
                self._follow_rotation()
            login = self._tokens.use(text, now_s) or INVALID_LOGIN
        elif context.common_name and self._operator_secret:
            login = f"{context.common_name}.{self._voucher}"
        else:
            login = ""
        held: ClerkKey | None
        if method in AUDITED_METHODS:
            source, _ = split_endpoint(context.peer)
            held = login, source
        else:
            held = (login, "") if login else None
        clerk = self._pool.hold(held) if held else None
        _current.set(_Current(login, method, context.peer, clerk))
        return held

    def leave(self, held: ClerkKey | None) -> None:
        """Release the Kvorum client of a call, given the result of `enter`."""
        if held is not None:
            self._pool.release(held)

    @property
    def login(self) -> str:
        """The user name and secret of the current etcd call, as one string, or "" if anonymous."""
        return _current.get().login

    @property
    def clerk(self) -> AsyncClerk:
        """The Kvorum client that is logged in as the current call's user."""
        clerk = _current.get().clerk
        return self._anonymous if clerk is None else clerk

    @property
    def call(self) -> Call:
        """The current call."""
        current = _current.get()
        user = "" if current.login == INVALID_LOGIN else current.login.rpartition(".")[0]
        return Call(user, current.method, current.peer)

    @property
    def account(self) -> tuple[str, str]:
        """Whose share the current call uses: its user's, or else its connection's."""
        user, _, peer = self.call
        return user, "" if user else peer

    def report_denial(self, call: Call, code: ErrorCode) -> asyncio.Future[None]:
        """Send a denied call to the audit log. That continues if the call is cancelled."""
        task = asyncio.create_task(self._report(self._operator, call, code))
        self._reports.add(task)
        task.add_done_callback(self._reports.discard)
        return asyncio.shield(task)

    async def _report(self, operator: AsyncClerk, call: Call, code: ErrorCode) -> None:
        if not (self._has_cluster_key and call.peer):
            return  # without the key, the nodes record the denial with the gateway's address
        user, (source, _) = call.user.encode()[:TEXT_BYTES_MAX], split_endpoint(call.peer)
        action = "login" if call.method == "Authenticate" else f"etcd.{call.method}"
        denial = RecordDenial(Value(user), Name(source.encode()), Name(action.encode()), int(code))
        with suppress(KvorumError):  # it is always denied
            await operator.call(Request(denial, consistency=STALE))

    @property
    def privileged_clerk(self) -> AsyncClerk:
        """The Kvorum client for operations that need administrator rights.

        If the gateway has no admin secret, this is the calling user's client instead.
        """
        return self._operator if self._operator_secret else self.clerk

    @property
    def revision(self) -> int:
        """The latest store revision that this gateway knows of, for the current call.

        This is the maximum of the revisions seen by two Kvorum clients: the calling user's, and the
        one that the gateway uses for anonymous calls.
        """
        return max(self._anonymous.revision, self.clerk.revision)

    def request_bytes_max(self) -> int:
        """Return the size limit for a write request, which is the cluster's limit for values."""
        return self._operator._value_bytes_max  # noqa: SLF001 - not for applications

    @contextmanager
    def watch_clerk(self) -> Iterator[AsyncClerk]:
        """Yield a Kvorum client, logged in as the calling user, on which to run one watch.

        The client stays open during the `with` body. Several watches of one user may share a
        client.
        """
        login = self.login
        counts = self._watch_clerks.setdefault(login, Counter())
        available = (clerk for clerk, count in counts.items() if count < WATCHES_PER_CLERK_MAX)
        clerk = next(available, None) or self._connect(login)
        counts[clerk] += 1
        try:
            yield clerk
        finally:
            counts[clerk] -= 1
            if not counts[clerk] and (login or len(counts) > 1):  # keep one anonymous clerk open
                del counts[clerk]
                clerk.close()
            if not counts:
                del self._watch_clerks[login]

    async def user(self) -> str:
        """Verify the caller's login and return the user name, or "" for an anonymous call."""
        await self.clerk.spaces()  # a request that needs a valid login but no permission
        return self.login.rpartition(".")[0]

    async def require_user(self) -> None:
        """Raise an error if the nodes require a login, and none accepts the caller's.

        This passes if no node responds, so that an operator can still get their status.

        Raises:
            PermissionDenied: The login is missing or wrong.
            Unavailable: No node accepts the login, and none is up to date enough to refuse it.
        """
        try:
            await self._check(backup_record()._replace(timeout=CHECK_TIMEOUT_S))  # any user may
        except PermissionDenied:
            raise
        except KvorumError:
            if await self._any_node_requires_login():
                raise

    async def require_admin(self) -> None:
        """Raise PermissionDenied unless the caller is an administrator or needs no login."""
        with suppress(NoSuchSpace):
            await self._check(op.in_space(USERS, op.contains(AUTH_ENABLED)))

    async def authenticate(self, name: str, password: str) -> str:
        """Verify a password and return a token.

        Raises:
            CallFailed: The user does not exist or the password is wrong.
        """
        if not 0 < len(name.encode()) <= TEXT_BYTES_MAX:
            await self.report_denial(self.call._replace(user=name), ErrorCode.INVALID_CREDENTIALS)
            raise failed(AUTH_FAILED)
        # etcd's Go client logs in once per rejected call, so identical logins share their work.
        # Those of different hosts do not, because the audit log must show every source.
        source, _ = split_endpoint(self.call.peer)
        attempt = (source, name, password)
        login = await self._hashing.run(
            self.call.peer, attempt, lambda: self._verify(name, password)
        )
        self._follow_rotation()
        return self._tokens.issue(login, time())

    async def set_password(self, change: Callable[..., Any], name: str, password: str) -> None:
        """Perform `change`, from client/admin/auth.py, as the calling user, and in a thread."""

        async def run() -> None:
            async with self._connect(self.login, split_endpoint(self.call.peer)[0]) as clerk:
                await perform(clerk, change(name, password, etcd_hash=etcd_hash(password)))

        await self.require_admin()  # before the work, which others could otherwise cause
        await self._hashing.run(self.call.peer, key=object(), work=run)  # never shared

    def close(self) -> None:
        """Close the Kvorum clients of all users."""
        watch_clerks = [clerk for counts in self._watch_clerks.values() for clerk in counts]
        for clerk in [self._anonymous, *self._pool, *watch_clerks]:
            clerk.close()

    async def _check(self, read: Request[Any]) -> None:
        """Check that the caller may make a read. This needs no quorum."""
        try:
            await self.clerk.call(read._replace(consistency=STALE))
        except PermissionDenied as denied:
            try:  # a lagging node may not know a new user or role
                await self.clerk.call(read._replace(timeout=CHECK_TIMEOUT_S))
            except KvorumError:
                raise denied from None

    async def _any_node_requires_login(self) -> bool:
        """Ask the nodes directly, because they report this even while they serve no reads."""
        endpoints = self._operator.target.endpoints
        responses = await perform(self.clerk, ask_all(endpoints, CountersRequest, CHECK_TIMEOUT_S))
        reports = [dict(each.counters) for each in responses.values() if isinstance(each, Counters)]
        return any(health_of(report).is_auth_enabled for report in reports)

    def _follow_rotation(self) -> None:
        self._secrets_checked_at = time()
        if self._credentials.operator_secrets:
            self._tokens.set_secrets(self._credentials.operator_secrets(b""))

    async def _verify(self, name: str, password: str) -> str:
        secret = await self._log_in(name, password)  # first, because the nodes throttle guesses
        if self._operator_secret:
            async with self._operator.as_user(self._operator.target.credentials) as operator:
                if secret:
                    with suppress(KvorumError):  # a full disk must not prevent logins
                        await keep_etcd_hash(operator, name, password, secret)
                else:
                    with suppress(PermissionDenied):  # the gateway's user is not an administrator
                        if await convert_password(operator, name, password):
                            secret = await self._log_in(name, password)
                if not secret:  # in this thread, which a client cannot cancel to hide its guess
                    call = self.call._replace(user=name)
                    await self._report(operator, call, ErrorCode.INVALID_CREDENTIALS)
        if not secret:
            raise failed(AUTH_FAILED)
        return f"{name}.{secret.hex()}"

    async def _log_in(self, name: str, password: str) -> bytes | None:
        source, _ = split_endpoint(self.call.peer)  # only the nodes know if a login was throttled
        async with self._new_clerk(Credentials(name, password), source) as clerk:
            try:
                await clerk.spaces()
            except PermissionDenied:
                return None
            credentials = clerk._credentials  # noqa: SLF001 - not for applications
            return credentials.secret if credentials else None

    def _connect(self, login: str, source: str = "") -> AsyncClerk:
        name, _, secret = login.rpartition(".")
        if secrets.compare_digest(secret.encode(), self._voucher.encode()):
            return self._new_clerk(self._credentials._replace(user=name), source)
        credentials = Credentials(name, secret=bytes.fromhex(secret)) if login else None
        return self._new_clerk(credentials, source)

    def _new_clerk(self, credentials: Credentials | None, source: str = "") -> AsyncClerk:
        target = self._operator.target._replace(credentials=credentials)
        if self._has_cluster_key:
            target = target._replace(forwarding=Forwarding(self._credentials, source))
        return AsyncClerk(target)
