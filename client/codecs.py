"""The built-in codecs (bytes, text, JSON and msgpack), which convert values to and from bytes."""

import copyreg
import json
from functools import partial
from typing import Any

import msgpack

from ..kv.clerk.op.values import BYTES, Codec
from .functions import check_blocking


def _encode_text(value: str | bytes) -> bytes:
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes):
        return value.decode().encode()  # raises for bytes that could not be read back
    raise TypeError(f"the text codec stores str, not {type(value).__name__}")


def _encode_json(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


TEXT: Codec[str] = Codec(
    _encode_text, bytes.decode, "text", "", b"", can_increment=True, can_append=True
)
JSON: Codec[Any] = Codec(_encode_json, json.loads, "json", None, b"null", can_increment=True)
MSGPACK: Codec[Any] = Codec(
    msgpack.packb, partial(msgpack.unpackb, strict_map_key=False), "msgpack", None, b"\xc0"
)

_BY_NAME: dict[str, Codec[Any]] = {
    "bytes": BYTES,
    "text": TEXT,
    "json": JSON,
    "msgpack": MSGPACK,
}


def resolve_codec(codec: str | Codec[Any]) -> Codec[Any]:
    """Look up a built-in codec by name. If `codec` is already a `Codec`, return it unchanged."""
    if isinstance(codec, Codec):
        check_blocking(codec.encode, "a codec's encode")
        check_blocking(codec.decode, "a codec's decode")
        return codec
    if codec not in _BY_NAME:
        names = ", ".join(map(repr, _BY_NAME))
        raise ValueError(f"codec must be {names} or Codec(encode, decode), not {codec!r}")
    return _BY_NAME[codec]


def are_equal(first: object, second: object) -> bool:
    """Compare decoded values like `==`, except that True and False differ from 1 and 0."""
    return first == second and _mark_booleans(first) == _mark_booleans(second)


def _mark_booleans(value: object) -> object:
    if isinstance(value, bool):
        return bool, value
    if isinstance(value, dict):
        return {_mark_booleans(key): _mark_booleans(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return tuple(map(_mark_booleans, value))
    if isinstance(value, set | frozenset):
        return frozenset(map(_mark_booleans, value))
    return value


def _reduce(codec: Codec[Any]) -> tuple[Any, ...]:
    """Pickle a built-in codec by name, because the client recognizes it by its identity."""
    is_built_in = _BY_NAME.get(codec.name) is codec
    return (resolve_codec, (codec.name,)) if is_built_in else (Codec, tuple(codec))


copyreg.pickle(Codec, _reduce)
