"""`kvorum user`, `kvorum role` and `kvorum auth`: authentication and access control."""

import json
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial, wraps
from pathlib import Path
from typing import Any

import click

from ...client import Access, Admin
from ...client._sync.clerk import Clerk
from ...client.admin.auth import ACCESS_BITS
from ...cluster.handle import Selector
from ...config import ConfigError
from ...kv.clerk.op.values import key_range
from ...messages.access import ADMIN, Permission
from ...platforms.files import sync, sync_directory
from ..commands import Group, as_invalid_input, combine
from ..files import FILE, STANDARD_STREAM
from ..options import ConnectionOptions, connection_options, read_new_password
from ..output import format_table, report
from .connection import client_target
from .selection import cluster_options


def with_admin(command: Callable[..., None]) -> Callable[..., None]:
    """Add the connection options, and pass the command a connected `admin` interface."""

    @cluster_options
    @connection_options
    @wraps(command)
    def wrapper(selector: Selector, connection: ConnectionOptions, **kwargs: Any) -> None:  # noqa: ANN401
        target = client_target(selector, connection)
        with Clerk(target) as clerk, as_invalid_input(LookupError, ValueError):
            command(admin=clerk.admin, **kwargs)

    return wrapper


permission_arguments = combine(
    click.argument("name", metavar="ROLE"),
    click.argument("access", type=click.Choice(list(ACCESS_BITS))),
    click.option("--prefix", help="Limit it to keys with this prefix."),
    click.option("--space", help="Limit it to one space; '' is the default space."),
)
"""A decorator that adds the arguments that identify a permission."""


@click.group(cls=Group)
def user() -> None:
    """Manage users and their passwords, login keys and roles."""


@user.command(
    "add",
    examples=[
        "kvorum user add ann --role reader",
        "kvorum user add ann < password.txt",
        "kvorum user add shop --role writer --key shop.key",
    ],
)
@click.argument("name", metavar="USER[:PASSWORD]")
@click.option("--role", "roles", multiple=True, metavar="ROLE", help="Grant a role. Repeatable.")
@click.option("--key", type=FILE, metavar="FILE", help="Write a key file instead of a password.")
@with_admin
def add_user(admin: Admin, name: str, roles: tuple[str, ...], key: Path | None) -> None:
    """Add a user with a password or a login key.

    Without :PASSWORD, the password is read from KVORUM_NEW_PASSWORD, piped input or a prompt.
    """
    name, _, password = name.partition(":")
    if key and password:
        raise ConfigError("pass either a password or --key, not both")
    if key:
        _write_key(key, name, partial(admin.add_user, name, roles=roles), admin)
    else:
        admin.add_user(name, password or read_new_password(name), roles=roles)
    report(f"added user {name}", stderr=key == STANDARD_STREAM)


@user.command("delete", examples=["kvorum user delete ann"])
@click.argument("name", metavar="USER")
@with_admin
def delete_user(admin: Admin, name: str) -> None:
    """Delete a user."""
    admin.delete_user(name)
    report(f"deleted user {name}")


@user.command("list", examples=["kvorum user list"])
@with_admin
def list_users(admin: Admin) -> None:
    """List users with their roles and the fingerprints of their credentials.

    The KEYS column has a fingerprint for each login key or password, oldest first.
    """
    users = admin.users()
    rows = [(name, ",".join(roles) or "-", ",".join(keys) or "-") for name, roles, keys in users]
    report(format_table(("USER", "ROLES", "KEYS"), rows), users=[info._asdict() for info in users])


@user.command(examples=["kvorum user passwd ann", "kvorum user passwd ann < password.txt"])
@click.argument("name", metavar="USER")
@with_admin
def passwd(admin: Admin, name: str) -> None:
    """Set a user's password, and revoke the keys with which they log in without one.

    The password is read from KVORUM_NEW_PASSWORD, piped input or a prompt.
    """
    admin.set_password(name, read_new_password(name))
    report(f"changed the password of {name} and revoked their keys")


@user.command("grant-role", examples=["kvorum user grant-role ann reader"])
@click.argument("name", metavar="USER")
@click.argument("role_name", metavar="ROLE")
@with_admin
def grant_role(admin: Admin, name: str, role_name: str) -> None:
    """Grant an existing role to a user."""
    admin.grant_role(name, role_name)
    report(f"granted role {role_name} to {name}")


@user.command("revoke-role", examples=["kvorum user revoke-role ann reader"])
@click.argument("name", metavar="USER")
@click.argument("role_name", metavar="ROLE")
@with_admin
def revoke_role(admin: Admin, name: str, role_name: str) -> None:
    """Revoke a role from a user."""
    admin.revoke_role(name, role_name)
    report(f"revoked role {role_name} from {name}")


@user.command("add-key", examples=["kvorum user add-key shop new.key"])
@click.argument("name", metavar="USER")
@click.argument("file", type=FILE)
@with_admin
def add_key(admin: Admin, name: str, file: Path) -> None:
    """Create a login key for a user and write it to FILE.

    Existing keys stay valid until they are revoked, so keys can be rotated without downtime.
    """
    _write_key(file, name, partial(admin.add_key, name), admin)
    report(f"added a key for {name}", stderr=file == STANDARD_STREAM)


@user.command("revoke-key", examples=["kvorum user revoke-key shop 1f0c9a7be2d4"])
@click.argument("name", metavar="USER")
@click.argument("fingerprint")
@with_admin
def revoke_key(admin: Admin, name: str, fingerprint: str) -> None:
    """Revoke one of a user's login keys.

    `kvorum user list` shows the fingerprints.
    """
    admin.revoke_key(name, fingerprint)
    report(f"revoked key {fingerprint} of {name}")


@click.group(cls=Group)
def role() -> None:
    """Manage roles and their permissions."""


@role.command("add", examples=["kvorum role add reader"])
@click.argument("name", metavar="ROLE")
@with_admin
def add_role(admin: Admin, name: str) -> None:
    """Add a role without permissions."""
    admin.add_role(name)
    report(f"added role {name}")


@role.command("delete", examples=["kvorum role delete reader"])
@click.argument("name", metavar="ROLE")
@with_admin
def delete_role(admin: Admin, name: str) -> None:
    """Delete a role and revoke it from all users."""
    admin.delete_role(name)
    report(f"deleted role {name}")


@role.command("list", examples=["kvorum role list"])
@with_admin
def list_roles(admin: Admin) -> None:
    """List roles and their permissions."""
    roles = admin.roles()
    rows = [
        (name, *row)
        for name, permissions in roles.items()
        for row in [_permission_row(permission) for permission in permissions] or [("-", "-", "-")]
    ]
    report(
        format_table(("ROLE", "ACCESS", "SPACE", "KEYS"), rows),
        roles={name: list(map(_permission_object, granted)) for name, granted in roles.items()},
    )


@role.command(
    "grant-permission",
    examples=[
        "kvorum role grant-permission reader read --prefix config/",
        "kvorum role grant-permission operators admin",
    ],
)
@permission_arguments
@with_admin
def grant_permission(
    admin: Admin, name: str, access: Access, prefix: str | None, space: str | None
) -> None:
    """Grant read, write or admin access to a role.

    The role is created if it does not exist. By default the permission covers all keys in all
    spaces.
    """
    admin.grant_permission(name, access, prefix, space=space)
    report(f"granted {access} access to role {name}")


@role.command(
    "revoke-permission", examples=["kvorum role revoke-permission reader read --prefix config/"]
)
@permission_arguments
@with_admin
def revoke_permission(
    admin: Admin, name: str, access: Access, prefix: str | None, space: str | None
) -> None:
    """Revoke a permission from a role.

    The arguments must match those that it was granted with.
    """
    admin.revoke_permission(name, access, prefix, space=space)
    report(f"revoked {access} access from role {name}")


@click.group(cls=Group)
def auth() -> None:
    """Enable or disable authentication."""


@auth.command(examples=["kvorum auth enable"])
@with_admin
def enable(admin: Admin) -> None:
    """Require clients to log in.

    Anyone who can read cluster.key remains an administrator, so you cannot lock yourself out.
    If a node does not confirm the change, the command names it and fails, but authentication
    stays enabled.
    """
    admin.enable_auth()
    report("authentication is enabled", enabled=True)


@auth.command(examples=["kvorum auth disable"])
@with_admin
def disable(admin: Admin) -> None:
    """Give every client full access. Users and roles are kept."""
    admin.disable_auth()
    report("authentication is disabled", enabled=False)


@auth.command(examples=["kvorum auth status"])
@with_admin
def status(admin: Admin) -> None:
    """Show whether authentication is enabled."""
    enabled = admin.is_auth_enabled()
    report(f"authentication is {'enabled' if enabled else 'disabled'}", enabled=enabled)


def _write_key(path: Path, name: str, register: Callable[[], bytes], admin: Admin) -> None:
    """Create a login key for user `name`, and save it to a new file at `path`.

    `register` adds the key to the cluster and returns it.
    """
    target = admin._transport.target  # noqa: SLF001 - not for applications
    public_key = target.encryption.key_for_clients(target.endpoints)
    # Create the file first, so that a secret is never registered and then lost.
    with _new_private_file(path) as write:
        write(json.dumps({"user": name, "secret": register().hex(), "public_key": public_key}))


@contextmanager
def _new_private_file(path: Path) -> Iterator[Callable[[str], None]]:
    if path == STANDARD_STREAM:
        yield click.echo
        return
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        raise ConfigError(f"{path} already exists: choose a new file name") from None
    with os.fdopen(descriptor, "w") as file, ExitStack() as on_failure:
        on_failure.callback(path.unlink)
        yield partial(click.echo, file=file)
        on_failure.pop_all()
        sync(descriptor)  # the file is the only copy of the key
    sync_directory(path.parent)


def _permission_object(permission: Permission) -> dict[str, str | None]:
    kind, space, start, end = permission
    return {
        "access": next((name for name, value in ACCESS_BITS.items() if value == kind), "none"),
        "space": None if space is None else _text(space),
        "start": _text(start),
        "end": _text(end),
    }


def _permission_row(permission: Permission) -> tuple[str, str, str]:
    kind, space, start, end = permission
    if kind == ADMIN or not (start or end):
        keys = "*"
    elif key_range(start) == (start, end):
        keys = f"{_text(start)}*"
    else:
        keys = f"[{_text(start)}, {_text(end)})"
    access = str(_permission_object(permission)["access"])
    return access, "*" if space is None else _text(space) or "(default)", keys


def _text(raw: bytes) -> str:
    return raw.decode(errors="backslashreplace")
