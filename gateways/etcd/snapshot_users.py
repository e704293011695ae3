"""Converts users and roles for an etcd snapshot, leaving out whatever etcd cannot express."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from ...messages import access
from ...messages.codec import CodecError
from .bbolt import Pairs
from .protobuf import snapshotpb_pb2 as pb
from .services.auth import ROOT, listed, to_etcd
from .services.passwords import is_bcrypt


def etcd_access(records: Mapping[bytes, bytes]) -> tuple[Mapping[bytes, Pairs], list[str]]:
    """Convert the records of the users space to buckets. Also return warnings for the operator.

    No user is allowed more than in Kvorum.
    """
    is_enabled = access.AUTH_ENABLED in records
    warnings = []
    roles = _decode(records, access.ROLE_PREFIX, access.decode_role)
    admin_roles = {name for name in roles if any(one.actions & access.ADMIN for one in roles[name])}
    if ROOT not in admin_roles and roles.pop(ROOT, ()) != ():
        warnings.append("the role root is left out, because in etcd it would allow everything")
    users = {}
    for name, user in _decode(records, access.USER_PREFIX, access.decode_user).items():
        granted = {role for role in roles if role.encode() in user.roles}
        if granted & admin_roles:
            granted.add(ROOT)
        # Without a hash, no password matches. The option `no_password` would forbid setting one.
        hashed = next(filter(is_bcrypt, (user.etcd_hash, *user.digests)), b"")
        users[name] = pb.User(name=name, password_hash=hashed, roles=sorted(granted))
    # A missing root user is not added, or any client certificate named root would get all rights.
    if is_enabled and ROOT not in users.get(ROOT, pb.User()).roles:
        warnings.append("etcd needs an administrator named root to pass /health and expire leases")
    if is_enabled and not any(one.password_hash for one in users.values() if ROOT in one.roles):
        warnings.append("no administrator can log in to etcd: run `etcdctl user passwd` and repeat")
    if names := sorted(name for name, user in users.items() if not user.password_hash):
        warnings.append(f"these users need a new password in etcd: {', '.join(names)}")
    etcd_roles = [pb.Role(name=name, permissions=to_etcd(roles[name])) for name in listed(roles)]
    buckets = {
        b"authUsers": _by_name(users.values()),
        b"authRoles": _by_name(etcd_roles),
        b"auth": [(b"authEnabled", bytes([is_enabled]))],
    }
    return buckets, warnings


def _by_name(messages: Iterable[pb.User | pb.Role]) -> list[tuple[bytes, bytes]]:
    return sorted((each.name.encode(), each.SerializeToString()) for each in messages)


def _decode[T](
    records: Mapping[bytes, bytes], prefix: bytes, decode: Callable[[bytes], T]
) -> dict[str, T]:
    decoded = {}
    for key, value in records.items():
        if key.startswith(prefix) and key != prefix:
            with suppress(CodecError, UnicodeError):  # a malformed record grants nothing
                decoded[key.removeprefix(prefix).decode()] = decode(value)
    return decoded
