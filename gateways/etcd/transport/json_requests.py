"""Decodes the body of a JSON request into protobuf messages, by the rules that etcd applies.

The protobuf library's `json_format` is not suitable for untrusted input. It skips the characters
that are not base64, accepts any string or list as a message, and copies a bad value into a new
error message at every level of nesting.
"""

import json
import re
from binascii import a2b_base64
from collections.abc import Iterator
from functools import cache
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from ..calls import MalformedRequest, StatusCode

VALUE_BYTES = 64
"""The approximate memory of a decoded JSON value, besides its text."""

DEPTH_MAX = 100
"""How deeply messages may be nested. The protobuf library allows the same over gRPC."""

_INTEGERS = {FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64, FieldDescriptor.TYPE_ENUM}
_DECODER = json.JSONDecoder()
_WHITESPACE = re.compile(r"\s*")
_FROM_URL_SAFE = bytes.maketrans(b"-_+/", b"+/-_")  # this makes a mix of both alphabets invalid


def decoded_bytes(body: bytes) -> int:
    """Estimate the memory that the values in a body would need, without decoding them."""
    return VALUE_BYTES * (body.count(b"{") + body.count(b"[") + body.count(b","))


def decode_requests(body: bytes, message_type: type[Message]) -> Iterator[Message]:
    """Decode a body that contains any number of JSON objects, one at a time.

    Raises:
        MalformedRequest: The next object is not a valid message.
    """
    try:
        text = body.decode()
        position = _skip_whitespace(text, 0)
        while position < len(text):
            request, position = _decode_request(text, position, message_type)
            yield request
            position = _skip_whitespace(text, position)
    except (ValueError, TypeError, RecursionError) as error:
        raise MalformedRequest(StatusCode.INVALID_ARGUMENT, f"{error!s:.500}") from None


def _skip_whitespace(text: str, position: int) -> int:
    match = _WHITESPACE.match(text, position)
    assert match is not None
    return match.end()


def _decode_request(text: str, position: int, message_type: type[Message]) -> tuple[Message, int]:
    value, end = _DECODER.raw_decode(text, position)
    return message_type(**_arguments(value, message_type.DESCRIPTOR, depth=1)), end


def _arguments(value: object, descriptor: Any, depth: int) -> dict[str, Any]:  # noqa: ANN401
    """Convert a JSON object to the arguments of a message's constructor."""
    if not isinstance(value, dict):
        raise TypeError(f"a {descriptor.name} must be a JSON object")
    if depth > DEPTH_MAX:
        raise ValueError(f"messages are nested more than {DEPTH_MAX} deep")
    fields = _fields_by_name(descriptor)
    arguments: dict[str, Any] = {}
    oneofs: set[str] = set()
    for name, member in value.items():
        field = fields.get(name)
        if field is None:
            name.encode()  # an unknown field is ignored, unless its name is not valid Unicode
            continue
        if member is None:
            continue
        if oneof := field.containing_oneof:
            if oneof.name in oneofs:
                raise ValueError(f"a {descriptor.name} may have only one {oneof.name}")
            oneofs.add(oneof.name)
        if not field.is_repeated:
            arguments[field.name] = _convert(member, field, depth)
        elif isinstance(member, list):
            elements = (_convert(element, field, depth) for element in member)
            arguments[field.name] = [element for element in elements if element is not None]
        else:
            raise TypeError(f"the field {name} must be a list")
    return arguments


@cache
def _fields_by_name(descriptor: Descriptor) -> dict[str, FieldDescriptor]:
    return {name: field for field in descriptor.fields for name in (field.name, field.json_name)}


def _convert(value: object, field: Any, depth: int) -> object:  # noqa: ANN401
    """Convert one value of a field. An unknown name of an enum is ignored, and yields None."""
    match field.type, value:
        case FieldDescriptor.TYPE_MESSAGE, _:
            return _arguments(value, field.message_type, depth + 1)
        case FieldDescriptor.TYPE_BYTES, str(text):
            return _from_base64(text, field.name)
        case FieldDescriptor.TYPE_STRING, str(text):
            return text.encode()  # fails for a lone surrogate
        case FieldDescriptor.TYPE_BOOL, bool():
            return value
        case FieldDescriptor.TYPE_ENUM, str(name):
            return next((each.number for each in field.enum_type.values if each.name == name), None)
        case kind, int() | float() | str() if kind in _INTEGERS and not isinstance(value, bool):
            return _integer(value, field.name)
    raise TypeError(f"the field {field.name} has a value of the wrong type")


def _from_base64(text: str, name: str) -> bytes:
    """Decode standard or URL-safe base64, with or without padding and line breaks."""
    data = text.encode().replace(b"\n", b"").replace(b"\r", b"")
    if b"-" in data or b"_" in data:
        data = data.translate(_FROM_URL_SAFE)
    if not data.endswith(b"="):
        data += b"=" * (-len(data) % 4)
    try:
        return a2b_base64(data, strict_mode=True)
    except ValueError as error:
        raise ValueError(f"the field {name} is not valid base64: {error}") from None


def _integer(value: float | str, name: str) -> int:
    """Convert a number, which may be quoted or written like 1e3, to an integer."""
    if isinstance(value, str):
        value = json.loads(value)
    if type(value) is int or (type(value) is float and value.is_integer()):
        return int(value)
    raise ValueError(f"the field {name} must be an integer")
