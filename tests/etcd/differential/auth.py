"""Builds the requests of etcd's Auth service, and makes calls with a token."""

from typing import Any

from google.protobuf.message import Message

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.protobuf.authpb_pb2 import Permission, UserAddOptions
from kvorum.gateways.etcd.services.table import SERVICES
from tests.etcd.differential.client import EtcdConnection

READ, WRITE, BOTH = Permission.READ, Permission.WRITE, Permission.READWRITE


def add_user(name: str, password: str = "", **options: bool) -> Message:
    return pb.AuthUserAddRequest(name=name, password=password, options=UserAddOptions(**options))


def log_in(name: str, password: str) -> Message:
    return pb.AuthenticateRequest(name=name, password=password)


def grant(role: str, kind: Permission.Type, key: bytes, range_end: bytes = b"") -> Message:
    permission = Permission(permType=kind, key=key, range_end=range_end)
    return pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)


METHODS = {
    method.input_type.name: f"{name}/{method.name}"
    for name, service in SERVICES.items()
    for method in service.methods
    if method.name != "RangeStream"
}


def call(connection: EtcdConnection, request: Message, token: str) -> Any:  # noqa: ANN401
    name = METHODS[type(request).__name__]
    if name != "Watch/Watch":
        return connection.unary(name, request, token)
    stream = connection.begin(name, token)
    stream.send(request)
    assert stream.until(lambda: stream.messages or stream.status)
    return stream.status or stream.messages[0]
