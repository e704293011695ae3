"""Converts etcd's users and roles to the records of Kvorum's users space."""

from ....messages import access
from ....messages.access import Permission
from ..protobuf import snapshotpb_pb2 as pb
from ..services.auth import ADDED_ROOT_PERMISSIONS, KINDS, ROOT, ROOT_PERMISSIONS, from_etcd
from ..services.passwords import is_bcrypt
from .source import EtcdSnapshot


def access_records(snapshot: EtcdSnapshot, seed: bytes) -> dict[bytes, bytes]:
    """Return the records by key. Salts derive from `seed`, so that a second run repeats them."""
    roles = {role.name: _permissions(role) for role in snapshot.roles}
    # In etcd, the root role allows everything, and need not exist to be granted.
    if ROOT in roles or any(ROOT in user.roles for user in snapshot.users):
        roles[ROOT] = ADDED_ROOT_PERMISSIONS if ROOT in roles else ROOT_PERMISSIONS
    records = {
        access.ROLE_PREFIX + name.encode(): access.encode_role(permissions)
        for name, permissions in roles.items()
    }
    for user in snapshot.users:
        name = user.name.encode()
        salt = access.digest_of(seed + name + user.password_hash).hex()[: access.SALT_DIGITS]
        digests = (user.password_hash,) if has_password(user) else ()
        granted = tuple(role.encode() for role in user.roles if role in roles)
        records[access.USER_PREFIX + name] = access.encode_user(access.User(salt, digests, granted))
    if snapshot.is_auth_enabled:
        records[access.AUTH_ENABLED] = b""
    return records


def has_password(user: pb.User) -> bool:
    """Return whether etcd accepts any password for the user."""
    return not user.options.no_password and is_bcrypt(user.password_hash)


def _permissions(role: pb.Role) -> tuple[Permission, ...]:
    # etcd stores permissions of an unknown type, and for the empty key, but they allow nothing.
    return tuple(
        from_etcd(each)
        for each in role.permissions
        if each.permType in KINDS and (each.key or each.range_end)
    )
