"""The Auth service, which exposes Kvorum's users and roles."""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress

from ....client import AsyncAdmin, NoSuchSpace, Permission, PermissionDenied
from ....client.admin.auth import Permissions, add_user, enable, set_password, update_role
from ....client.link import perform
from ....kv.clerk.op.admin import backup_record
from ....kv.clerk.op.requests import read_changes
from ....messages.access import ADMIN, READ, USERS, WRITE
from ....messages.meta import INITIAL_REVISION
from ..calls import Context
from ..kv.ranges import NO_END, bounds
from ..protobuf import etcdserverpb_pb2 as pb
from ..protobuf.authpb_pb2 import Permission as EtcdPermission
from . import errors
from .callers import Callers
from .errors import EtcdError, failed
from .passwords import set_hashed_password
from .view import ClusterView

ROOT = "root"
"""The name of etcd's root user and root role. Both must exist before authentication is enabled."""

ROOT_PERMISSIONS = (Permission(ADMIN, None),)
"""A root role with exactly these stands for etcd's built-in one, which etcd does not list."""

ADDED_ROOT_PERMISSIONS = (*ROOT_PERMISSIONS, Permission(READ, None), Permission(WRITE, None))
"""Those of a root role that was added like any other. They allow the same."""

DEFAULT_SPACE = b""
"""The name of Kvorum's default keyspace, which is the only one that etcd clients can see."""

_EVERYTHING = Permission(READ | WRITE, None)

KINDS = {
    EtcdPermission.READ: READ,
    EtcdPermission.WRITE: WRITE,
    EtcdPermission.READWRITE: READ | WRITE,
}


class AuthService:
    """Implements the Auth service. Only administrators may see other users and their roles."""

    def __init__(self, callers: Callers, view: ClusterView) -> None:
        self._callers = callers
        self._view = view

    async def authenticate(
        self, request: pb.AuthenticateRequest, _: Context
    ) -> pb.AuthenticateResponse:
        """Exchange a user name and password for a token."""
        if not await self._is_enabled():
            # An unfinished restore may still enable authentication.
            record = await self._callers.privileged_clerk.call(backup_record())
            raise failed(errors.IMPORTING if record.is_restoring else errors.AUTH_NOT_ENABLED)
        token = await self._callers.authenticate(request.name, request.password)
        return pb.AuthenticateResponse(header=self._header(), token=token)

    async def enable(self, _: pb.AuthEnableRequest, __: Context) -> None:
        """Enable authentication. The root user must exist and have the root role."""
        roles = await self._user_roles(ROOT, errors.ROOT_USER_NOT_FOUND)
        if ROOT not in roles:
            raise failed(errors.ROOT_ROLE_NOT_FOUND)
        await perform(self._admin, enable(confirms_only_if_sharded=True))

    async def disable(self, _: pb.AuthDisableRequest, __: Context) -> None:
        """Disable authentication."""
        await self._admin.disable_auth()

    async def status(self, _: pb.AuthStatusRequest, __: Context) -> pb.AuthStatusResponse:
        """Tell anyone whether authentication is enabled, and the revision of users and roles."""
        enabled, revision = await self._is_enabled(), INITIAL_REVISION
        with suppress(NoSuchSpace, PermissionDenied):
            users = self._callers.privileged_clerk.space(USERS)
            revision = (await users.call(read_changes())).revision
        return pb.AuthStatusResponse(header=self._header(), enabled=enabled, authRevision=revision)

    async def add_user(self, request: pb.AuthUserAddRequest, _: Context) -> None:
        """Add a user.

        Without a password, the user needs a key from `kvorum user add-key` to log in.
        """
        if not request.name:
            raise failed(errors.USER_EMPTY)
        async with _translating_errors(errors.USER_EXISTS):
            password = "" if request.options.no_password else request.password
            await self._callers.set_password(add_user, request.name, password)

    async def delete_user(self, request: pb.AuthUserDeleteRequest, _: Context) -> None:
        """Delete a user. The root user cannot be deleted while authentication is enabled."""
        await self._protect_root(is_root=request.name == ROOT)
        async with _translating_errors(errors.USER_NOT_FOUND):
            await self._admin.delete_user(request.name)

    async def change_password(self, request: pb.AuthUserChangePasswordRequest, _: Context) -> None:
        """Change a user's password, which invalidates the tokens of the previous one."""
        async with _translating_errors(errors.USER_NOT_FOUND):
            if request.password:
                await self._callers.set_password(set_password, request.name, request.password)
            else:
                await set_hashed_password(self._callers.clerk, request.name, request.hashedPassword)

    async def users(self, _: pb.AuthUserListRequest, __: Context) -> pb.AuthUserListResponse:
        """List all users."""
        names = [user.name for user in await self._admin.users()]
        return pb.AuthUserListResponse(header=self._header(), users=names)

    async def user(self, request: pb.AuthUserGetRequest, _: Context) -> pb.AuthUserGetResponse:
        """Return a user's roles. Only administrators may look up other users."""
        if request.name == await self._callers.user():
            roles = await self._own_roles()
        else:
            roles = await self._user_roles(request.name, errors.USER_NOT_FOUND)
        return pb.AuthUserGetResponse(header=self._header(), roles=roles)

    async def grant_role(self, request: pb.AuthUserGrantRoleRequest, _: Context) -> None:
        """Grant a role to a user. The root role need not have been added."""
        await self._user_roles(request.user, errors.USER_NOT_FOUND)
        if request.role == ROOT:
            roles = await self._admin.roles()
            users = await self._admin.users()
            is_admin = ROOT_PERMISSIONS[0] in roles.get(ROOT, ())
            if not is_admin and any(ROOT in user.roles for user in users):
                raise failed(errors.ROOT_ROLE_TAKEN)
            permissions = ADDED_ROOT_PERMISSIONS if ROOT in listed(roles) else ROOT_PERMISSIONS
            await perform(self._admin, update_role(ROOT, lambda _: permissions))
        else:
            await self._check_role(request.role)
        async with _translating_errors(errors.USER_NOT_FOUND):
            await self._admin.grant_role(request.user, request.role)

    async def revoke_role(self, request: pb.AuthUserRevokeRoleRequest, _: Context) -> None:
        """Revoke a role from a user."""
        await self._protect_root(is_root=request.name == request.role == ROOT)
        if request.role not in await self._user_roles(request.name, errors.USER_NOT_FOUND):
            raise failed(errors.ROLE_NOT_GRANTED)
        await self._admin.revoke_role(request.name, request.role)

    async def add_role(self, request: pb.AuthRoleAddRequest, _: Context) -> None:
        """Add a role without permissions."""
        if not request.name:
            raise failed(errors.ROLE_EMPTY)
        async with _translating_errors(errors.ROLE_EXISTS):
            if request.name == ROOT and (await self._admin.roles()).get(ROOT) == ROOT_PERMISSIONS:
                await perform(self._admin, update_role(ROOT, lambda _: ADDED_ROOT_PERMISSIONS))
            else:
                await self._admin.add_role(request.name)

    async def delete_role(self, request: pb.AuthRoleDeleteRequest, _: Context) -> None:
        """Delete a role and revoke it from all users."""
        await self._protect_root(is_root=request.role == ROOT)
        await self._check_role(request.role)
        async with _translating_errors(errors.ROLE_NOT_FOUND):
            await self._admin.delete_role(request.role)

    async def roles(self, _: pb.AuthRoleListRequest, __: Context) -> pb.AuthRoleListResponse:
        """List all roles."""
        roles = listed(await self._admin.roles())
        return pb.AuthRoleListResponse(header=self._header(), roles=roles)

    async def role(self, request: pb.AuthRoleGetRequest, _: Context) -> pb.AuthRoleGetResponse:
        """Return a role's permissions in the default keyspace. Users may read their own roles."""
        is_own = await self._callers.user() and request.role in await self._own_roles()
        admin = self._callers.privileged_clerk.admin if is_own else self._admin
        granted = listed(await admin.roles()).get(request.role)
        if granted is None:
            raise failed(errors.ROLE_NOT_FOUND)
        everything = EtcdPermission(permType=EtcdPermission.READWRITE, range_end=NO_END)
        permissions = [everything] if request.role == ROOT else to_etcd(granted)
        return pb.AuthRoleGetResponse(header=self._header(), perm=permissions)

    async def grant_permission(
        self, request: pb.AuthRoleGrantPermissionRequest, _: Context
    ) -> None:
        """Grant a role access to a range, replacing its permission for exactly that range."""
        if not request.HasField("perm"):
            raise failed(errors.PERMISSION_NOT_GIVEN)
        if request.perm.permType not in KINDS:
            raise failed(errors.INVALID_MANAGEMENT)
        added = from_etcd(request.perm)
        if not request.perm.key or added.start == added.end:
            raise failed(errors.INVALID_MANAGEMENT)
        await self._check_role(request.name)

        def replace(permissions: Permissions) -> Permissions:
            return *_without(permissions, added.start, added.end), added

        await perform(self._admin, update_role(request.name, replace))

    async def revoke_permission(
        self, request: pb.AuthRoleRevokePermissionRequest, _: Context
    ) -> None:
        """Revoke a role's permission for exactly this range."""
        start, end = bounds(request.key or NO_END, request.range_end)

        def remove(permissions: Permissions) -> Permissions:
            remaining = _without(permissions, start, end)
            if remaining == permissions:
                raise failed(errors.PERMISSION_NOT_GRANTED)
            return remaining

        await self._check_role(request.role)
        await perform(self._admin, update_role(request.role, remove))

    @property
    def _admin(self) -> AsyncAdmin:
        return self._callers.clerk.admin

    def _header(self) -> pb.ResponseHeader:
        return self._view.header(self._callers.revision)

    async def _is_enabled(self) -> bool:
        try:
            return bool(await self._admin.is_auth_enabled())
        except PermissionDenied:
            return True

    async def _user_roles(self, name: str, missing: EtcdError) -> list[str]:
        for user in await self._admin.users():
            if user.name == name:
                return user.roles
        raise failed(missing)

    async def _own_roles(self) -> list[str]:
        name, users = await self._callers.user(), self._callers.privileged_clerk.admin.users
        return next((user.roles for user in await users() if user.name == name), [])

    async def _check_role(self, role: str) -> None:
        if role not in listed(await self._admin.roles()):
            raise failed(errors.ROLE_NOT_FOUND)

    async def _protect_root(self, *, is_root: bool) -> None:
        """Refuse to remove the root user or role while authentication is enabled."""
        if is_root and await self._admin.is_auth_enabled():
            raise failed(errors.INVALID_MANAGEMENT)


@asynccontextmanager
async def _translating_errors(error: EtcdError) -> AsyncIterator[None]:
    """Convert a LookupError or ValueError from the `with` body into the etcd error `error`."""
    try:
        yield
    except LookupError, ValueError:
        raise failed(error) from None


def _without(permissions: Permissions, start: bytes, end: bytes) -> Permissions:
    return tuple(other for other in permissions if other[1:] != (DEFAULT_SPACE, start, end))


def listed(roles: dict[str, Permissions]) -> dict[str, Permissions]:
    """Return the roles that etcd would list."""
    return {name: each for name, each in roles.items() if (name, each) != (ROOT, ROOT_PERMISSIONS)}


def from_etcd(permission: EtcdPermission) -> Permission:
    """Convert one of etcd's permissions to a permission in the default keyspace."""
    start, end = bounds(permission.key or NO_END, permission.range_end)
    return Permission(KINDS[permission.permType], DEFAULT_SPACE, start, end)


def to_etcd(permissions: Iterable[Permission]) -> list[EtcdPermission]:
    """Convert what permissions allow in the default keyspace, in the order that etcd keeps."""
    converted = []
    for each in permissions:
        actions, space, start, end = _EVERYTHING if each.actions & ADMIN else each
        key = start or b"\0"  # etcd has no empty key, and would read an end of b"\0" as unbounded
        kind = next((kind for kind in KINDS if KINDS[kind] == actions & (READ | WRITE)), None)
        if kind is not None and space in (None, DEFAULT_SPACE) and (not end or key < end):
            range_end = b"" if end == key + b"\0" else end or NO_END
            converted.append(EtcdPermission(permType=kind, key=key, range_end=range_end))
    return sorted(converted, key=lambda permission: (permission.key, permission.range_end))
