"""The types of the settings' values, and the errors that say what a value must be."""

import difflib
import json
from collections.abc import Collection
from pathlib import Path
from typing import Annotated, Any

import msgspec
from msgspec import Meta, inspect

from ..messages.meta import ZONE

KIB, MIB = 2**10, 2**20
MS_MAX = 3_600_000
BYTES_MAX = 2**40
PORT_MAX = 65_535


class ConfigError(Exception):
    """A setting or argument is invalid. The message names it and says how to fix it."""


def _pattern(regex: str, description: str) -> Meta:
    return Meta(pattern=rf"\A(?:{regex})\Z", description=description)


HOST_DESCRIPTION = "a host name or IP address that clients and other nodes can connect to"

# Node names become directory names and table cells, so they are restricted to a single word.
Name = Annotated[
    str, _pattern(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}", "1 to 63 letters, digits, - or _")
]
Zone = Annotated[
    str,
    _pattern(
        ZONE.pattern,
        "a string such as eu-1a: a letter or digit, then up to 62 letters, digits, ., - or _",
    ),
]
_IPV6 = r"[0-9A-Fa-f]*:[0-9A-Fa-f:.]+"  # only the characters; `ipaddress` checks the rest
Host = Annotated[
    str,
    _pattern(
        rf"[A-Za-z0-9]([A-Za-z0-9.-]{{0,251}}[A-Za-z0-9])?|{_IPV6}|\[{_IPV6}\]", HOST_DESCRIPTION
    ),
]
Endpoint = Annotated[
    str, _pattern(rf"([A-Za-z0-9.-]+|\[{_IPV6}\]):[0-9]{{1,5}}", "HOST:PORT or [IPV6]:PORT")
]
_LISTEN_ADDRESS = 'an IP address without a port or brackets, such as 0.0.0.0 or "::",'
_OCTET = "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
ListenAddress = Annotated[str, _pattern(rf"({_OCTET}\.){{3}}{_OCTET}|{_IPV6}", _LISTEN_ADDRESS)]
PublicKey = Annotated[
    str,
    _pattern(
        "[0-9a-f]{64}(,[0-9a-f]{64})?",
        "the 64 hex digits printed by `kvorum key show`, or two such keys separated by a comma",
    ),
]
KeyDigest = Annotated[str, _pattern("[0-9a-f]{64}", "the 64 hex digits written by `kvorum init`")]
Port = Annotated[int, Meta(ge=1, le=PORT_MAX)]
Delay = Annotated[int, Meta(ge=1, le=MS_MAX)]
Timeout = Annotated[int, Meta(ge=10, le=MS_MAX)]
Size = Annotated[int, Meta(ge=0, le=BYTES_MAX)]
Window = Annotated[int, Meta(ge=KIB, le=BYTES_MAX)]
EntryCount = Annotated[int, Meta(ge=0, le=10**9)]


def parse_public_key(value: object) -> str:
    """Return the value if it is a well-formed cluster public key, or raise `ConfigError`."""
    public_key: str = convert("public_key", value, PublicKey)
    return public_key


def seconds(name: str, value: float) -> float:
    """Return `value` if it is a positive, finite number of seconds.

    Raises:
        ConfigError: The value is invalid. The error message calls the value `name`.
    """
    if 0 < value < float("inf"):
        return value
    raise ConfigError(f"{name} is {value:g}: it must be a positive number of seconds")


def convert(key: str, value: object, annotation: Any) -> Any:  # noqa: ANN401 - any setting
    try:
        return msgspec.convert(value, annotation, dec_hook=_decode_path)
    except msgspec.ValidationError, UnicodeError:
        raise invalid(key, value, _describe(inspect.type_info(annotation))) from None


def _decode_path(_: type, value: object) -> Path:
    if not isinstance(value, str) or not value or "\0" in value:
        raise ValueError("a path must be a non-empty string without NUL characters")
    try:
        return Path(value).expanduser()
    except RuntimeError:
        raise ValueError(f"cannot find the home directory that {value} refers to") from None


def _describe(expected: inspect.Type) -> str:
    """Describe the values that a setting's type allows, for use in an error message.

    The result completes the sentence "it must be ...".
    """
    match expected:
        case inspect.Metadata(extra_json_schema={"description": description}):
            return str(description)
        case inspect.IntType():
            return f"an integer from {expected.ge} to {expected.le}"
        case inspect.BoolType():
            return "true or false"
        case inspect.LiteralType(values=[only]):
            return str(only)
        case inspect.LiteralType():
            return f"one of {', '.join(map(str, expected.values))}"
        case inspect.UnionType():
            return " or ".join(map(_describe, expected.types))
        case inspect.NoneType():
            return "null"
        case inspect.VarTupleType(item_type=inspect.StrType()):
            return "a list of strings"
        case inspect.DictType(value_type=value):
            values = "ports" if isinstance(value, inspect.IntType) else _describe(value)
            return f"a mapping from node names to {values}"
    return "a path"


def invalid(key: str, value: object, expected: str) -> ConfigError:
    shown = json.dumps(value) if value is None or isinstance(value, bool) else repr(value)
    shown = shown if len(shown) <= 60 else f"{shown[:60]}..."
    return ConfigError(f"{key} is {shown}: it must be {expected}")


def suggest(key: object, allowed: Collection[str], nested: Collection[str] = ()) -> str:
    if similar := difflib.get_close_matches(str(key), [*allowed, *nested], n=1, cutoff=0.55):
        return f"did you mean {similar[0]}?"
    return f"the valid keys are {', '.join(allowed)}" if allowed else "remove it"
