"""The generated modules match the .proto files."""

import shutil
import subprocess

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from kvorum.gateways.etcd.protobuf import (
    authpb_pb2,
    etcdserverpb_pb2,
    healthpb_pb2,
    mvccpb_pb2,
    v3electionpb_pb2,
    v3lockpb_pb2,
)
from tests import ROOT

FOLDER = "kvorum/gateways/etcd/protobuf"


@pytest.mark.skipif(shutil.which("protoc") is None, reason="protoc is not installed")
@pytest.mark.parametrize(
    "module",
    [authpb_pb2, etcdserverpb_pb2, healthpb_pb2, mvccpb_pb2, v3electionpb_pb2, v3lockpb_pb2],
)
def test_generated_modules_are_up_to_date(module, tmp_path):
    """Compares descriptors, because the generated code differs between protoc versions."""
    name = module.__name__.rpartition(".")[2].removesuffix("_pb2")
    output = tmp_path / "descriptors"
    command = [
        "protoc",
        "-I",
        "build/editable",
        f"--descriptor_set_out={output}",
        f"{FOLDER}/{name}.proto",
    ]
    subprocess.run(command, cwd=ROOT, check=True)

    (expected,) = FileDescriptorSet.FromString(output.read_bytes()).file
    for field in expected.message_type:  # generated modules omit JSON names
        _clear_json_names(field)
    generated = FileDescriptorProto()
    module.DESCRIPTOR.CopyToProto(generated)
    for field in generated.message_type:
        _clear_json_names(field)
    assert generated == expected


def _clear_json_names(message):
    for field in message.field:
        field.ClearField("json_name")
    for nested in message.nested_type:
        _clear_json_names(nested)
