"""The generated messages are those of the .proto files."""

import shutil
import subprocess

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from kvorum.gateways.etcd.protobuf import (
    authpb_pb2,
    etcdserverpb_pb2,
    mvccpb_pb2,
    v3electionpb_pb2,
    v3lockpb_pb2,
)
from tests import ROOT

FOLDER = "kvorum/gateways/etcd/protobuf"


@pytest.mark.skipif(shutil.which("protoc") is None, reason="protoc is not installed")
@pytest.mark.parametrize(
    "module", [authpb_pb2, etcdserverpb_pb2, mvccpb_pb2, v3electionpb_pb2, v3lockpb_pb2]
)
def test_generated_modules_are_up_to_date(module, tmp_path):
    """Each version of protoc writes other Python, but the same description."""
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

    (described,) = FileDescriptorSet.FromString(output.read_bytes()).file
    for field in described.message_type:  # protoc adds names for JSON, which its modules leave out
        _forget_json_names(field)
    generated = FileDescriptorProto()
    module.DESCRIPTOR.CopyToProto(generated)
    for field in generated.message_type:
        _forget_json_names(field)
    assert generated == described


def _forget_json_names(message):
    for field in message.field:
        field.ClearField("json_name")
    for nested in message.nested_type:
        _forget_json_names(nested)
