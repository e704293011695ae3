"""etcd's Auth service: Kvorum's users and roles, as etcd's clients see them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ....client import AsyncAdmin, UserInfo
from ....client.async_clerk import AsyncClerk
from ....client.errors import PermissionDenied
from ....messages.access import ADMIN, READ, WRITE, Permission
from ....messages.meta import DEFAULT_SPACE
from ..calls import Context
from ..kv.ranges import NO_END, bounds
from ..protobuf import etcdserverpb_pb2 as pb
from ..protobuf.authpb_pb2 import Permission as EtcdPermission
from . import errors
from .callers import CallerClerk
from .errors import Fault, failed
from .view import ClusterView

ROOT = "root"
"""The user that must be there before access is limited, and the role that allows everything."""

KINDS = {
    EtcdPermission.READ: READ,
    EtcdPermission.WRITE: WRITE,
    EtcdPermission.READWRITE: READ | WRITE,
}


class AuthService:
    """All calls are made as their user: only administrators see users and roles."""

    def __init__(self, clerk: CallerClerk, view: ClusterView, operator: AsyncClerk) -> None:
        """The operator looks up what users may know of themselves."""
        self._clerk = clerk
        self._view = view
        self._all_users = operator.admin

    async def authenticate(
        self, request: pb.AuthenticateRequest, _: Context
    ) -> pb.AuthenticateResponse:
        """Give a token for a password."""
        if not await self._is_enabled():
            raise failed(errors.AUTH_NOT_ENABLED)
        if not request.name:
            raise failed(errors.USER_EMPTY)
        token = await self._clerk.log_in(request.name, request.password)
        return pb.AuthenticateResponse(header=self._header(), token=token)

    async def enable(self, _: pb.AuthEnableRequest, __: Context) -> pb.AuthEnableResponse:
        """From now on, serve only users."""
        roles = await self._roles_of(ROOT, errors.ROOT_USER_NOT_FOUND)
        if ROOT not in roles:
            raise failed(errors.ROOT_ROLE_NOT_FOUND)
        await self._users.enable_auth()
        return pb.AuthEnableResponse(header=self._header())

    async def disable(self, _: pb.AuthDisableRequest, __: Context) -> pb.AuthDisableResponse:
        """Serve everybody."""
        await self._users.disable_auth()
        return pb.AuthDisableResponse(header=self._header())

    async def status(self, _: pb.AuthStatusRequest, __: Context) -> pb.AuthStatusResponse:
        """Whether only users are served."""
        enabled = await self._users.is_auth_enabled()
        return pb.AuthStatusResponse(header=self._header(), enabled=enabled, authRevision=1)

    async def add_user(self, request: pb.AuthUserAddRequest, _: Context) -> pb.AuthUserAddResponse:
        """Add a user; without a password it can log in only with a key of `kvorum user add-key`."""
        if not request.name:
            raise failed(errors.USER_EMPTY)
        async with _translating_errors(errors.USER_EXISTS):
            await self._users.add_user(request.name, request.password)
        return pb.AuthUserAddResponse(header=self._header())

    async def delete_user(
        self, request: pb.AuthUserDeleteRequest, _: Context
    ) -> pb.AuthUserDeleteResponse:
        """Delete a user, but not root while access is limited."""
        await self._keep_root(is_root=request.name == ROOT)
        async with _translating_errors(errors.USER_NOT_FOUND):
            await self._users.delete_user(request.name)
        return pb.AuthUserDeleteResponse(header=self._header())

    async def change_password(
        self, request: pb.AuthUserChangePasswordRequest, _: Context
    ) -> pb.AuthUserChangePasswordResponse:
        """Change a password; the tokens of the old password become invalid."""
        async with _translating_errors(errors.USER_NOT_FOUND):
            await self._users.set_password(request.name, request.password)
        return pb.AuthUserChangePasswordResponse(header=self._header())

    async def users(self, _: pb.AuthUserListRequest, __: Context) -> pb.AuthUserListResponse:
        """List all users."""
        names = [user.name for user in await self._users.users()]
        return pb.AuthUserListResponse(header=self._header(), users=names)

    async def user(self, request: pb.AuthUserGetRequest, _: Context) -> pb.AuthUserGetResponse:
        """The roles of a user, for itself or an administrator."""
        if request.name == await self._clerk.user():
            roles = await self._own_roles()
        else:
            roles = await self._roles_of(request.name, errors.USER_NOT_FOUND)
        return pb.AuthUserGetResponse(header=self._header(), roles=roles)

    async def grant_role(
        self, request: pb.AuthUserGrantRoleRequest, _: Context
    ) -> pb.AuthUserGrantRoleResponse:
        """Give a role to a user; the role root always exists."""
        await self._roles_of(request.user, errors.USER_NOT_FOUND)
        if request.role == ROOT:
            everything = (Permission(ADMIN, None),)
            await self._users.update_role(ROOT, lambda _: everything)
        elif request.role not in await self._users.roles():
            raise failed(errors.ROLE_NOT_FOUND)
        async with _translating_errors(errors.USER_NOT_FOUND):
            await self._users.grant_role(request.user, request.role)
        return pb.AuthUserGrantRoleResponse(header=self._header())

    async def revoke_role(
        self, request: pb.AuthUserRevokeRoleRequest, _: Context
    ) -> pb.AuthUserRevokeRoleResponse:
        """Take a role from a user."""
        await self._keep_root(is_root=request.name == request.role == ROOT)
        if request.role not in await self._roles_of(request.name, errors.USER_NOT_FOUND):
            raise failed(errors.ROLE_NOT_GRANTED)
        await self._users.revoke_role(request.name, request.role)
        return pb.AuthUserRevokeRoleResponse(header=self._header())

    async def add_role(self, request: pb.AuthRoleAddRequest, _: Context) -> pb.AuthRoleAddResponse:
        """Add a role that allows nothing yet."""
        if not request.name:
            raise failed(errors.ROLE_EMPTY)
        async with _translating_errors(errors.ROLE_EXISTS):
            await self._users.add_role(request.name)
        return pb.AuthRoleAddResponse(header=self._header())

    async def delete_role(
        self, request: pb.AuthRoleDeleteRequest, _: Context
    ) -> pb.AuthRoleDeleteResponse:
        """Delete a role, and take it from all users."""
        await self._keep_root(is_root=request.role == ROOT)
        async with _translating_errors(errors.ROLE_NOT_FOUND):
            await self._users.delete_role(request.role)
        return pb.AuthRoleDeleteResponse(header=self._header())

    async def roles(self, _: pb.AuthRoleListRequest, __: Context) -> pb.AuthRoleListResponse:
        """List all roles."""
        return pb.AuthRoleListResponse(header=self._header(), roles=await self._users.roles())

    async def role(self, request: pb.AuthRoleGetRequest, _: Context) -> pb.AuthRoleGetResponse:
        """What a role allows in the keys that etcd's clients see; its users may know it."""
        is_own = await self._clerk.user() and request.role in await self._own_roles()
        found = (await (self._all_users if is_own else self._users).roles()).get(request.role)
        if found is None:
            raise failed(errors.ROLE_NOT_FOUND)
        told = (_told(permission) for permission in found if _is_told(permission))
        permissions = sorted(told, key=lambda permission: (permission.key, permission.range_end))
        return pb.AuthRoleGetResponse(header=self._header(), perm=permissions)

    async def grant_permission(
        self, request: pb.AuthRoleGrantPermissionRequest, _: Context
    ) -> pb.AuthRoleGrantPermissionResponse:
        """Let a role read or write a range, instead of what it was allowed there."""
        first, last = bounds(request.perm.key or NO_END, request.perm.range_end)
        added = Permission(KINDS[request.perm.permType], DEFAULT_SPACE.name, first, last)
        await self._check_role(request.name)
        await self._users.update_role(
            request.name, lambda found: (*_without(found, first, last), added)
        )
        return pb.AuthRoleGrantPermissionResponse(header=self._header())

    async def revoke_permission(
        self, request: pb.AuthRoleRevokePermissionRequest, _: Context
    ) -> pb.AuthRoleRevokePermissionResponse:
        """Forbid a role what it was allowed in exactly that range."""
        first, last = bounds(request.key or NO_END, request.range_end)

        def change(found: tuple[Permission, ...]) -> tuple[Permission, ...]:
            rest = _without(found, first, last)
            if rest == found:
                raise failed(errors.PERMISSION_NOT_GRANTED)
            return rest

        await self._check_role(request.role)
        await self._users.update_role(request.role, change)
        return pb.AuthRoleRevokePermissionResponse(header=self._header())

    @property
    def _users(self) -> AsyncAdmin:
        return self._clerk.admin

    def _header(self) -> pb.ResponseHeader:
        return self._view.header(self._clerk.revision)

    async def _is_enabled(self) -> bool:
        try:
            return bool(await self._users.is_auth_enabled())
        except PermissionDenied:
            return True

    async def _roles_of(self, name: str, missing: Fault) -> list[str]:
        found: list[UserInfo] = await self._users.users()
        for user in found:
            if user.name == name:
                return user.roles
        raise failed(missing)

    async def _own_roles(self) -> list[str]:
        """The roles of the calling user."""
        name = await self._clerk.user()
        return next((user.roles for user in await self._all_users.users() if user.name == name), [])

    async def _check_role(self, role: str) -> None:
        if role not in await self._users.roles():
            raise failed(errors.ROLE_NOT_FOUND)

    async def _keep_root(self, *, is_root: bool) -> None:
        """Refuse to remove root or its role while access is limited."""
        if is_root and await self._is_enabled():
            raise failed(errors.INVALID_MANAGEMENT)


@asynccontextmanager
async def _translating_errors(fault: Fault) -> AsyncIterator[None]:
    """Turn a LookupError or ValueError of the block into this error of etcd."""
    try:
        yield
    except (LookupError, ValueError):
        raise failed(fault) from None


def _without(found: tuple[Permission, ...], first: bytes, last: bytes) -> tuple[Permission, ...]:
    return tuple(other for other in found if other[1:] != (DEFAULT_SPACE.name, first, last))


def _is_told(permission: Permission) -> bool:
    return permission.space in (None, DEFAULT_SPACE.name)


def _told(permission: Permission) -> EtcdPermission:
    may, _, first, last = permission
    if may & ADMIN:
        return EtcdPermission(permType=EtcdPermission.READWRITE, range_end=NO_END)
    kind = next(kind for kind, allowed in KINDS.items() if allowed == may)
    range_end = b"" if last == first + b"\0" else last or NO_END
    return EtcdPermission(permType=kind, key=first, range_end=range_end)
