"""Converts keys, durations and values between Python and the wire."""

import math
from collections.abc import Callable
from datetime import timedelta
from enum import Enum
from functools import cache
from typing import Any, Literal, NamedTuple

from ....messages.client import LEASE as LEASE_READ
from ....messages.client import LINEARIZABLE, STALE
from ....messages.history import prefix_end
from ....messages.regions import RECIPE_MARK
from ...commands.command import NAME_BYTES_MAX, Key, Name, Value
from ..interruptions import is_interruption

Text = str | bytes
"""A key or a raw value, given as `str` or `bytes`. A `str` is encoded as UTF-8."""

Duration = float | timedelta
"""A number of seconds, or a timedelta."""

Consistency = Literal["linearizable", "lease", "stale"]

CONSISTENCY_LEVELS = {
    "linearizable": LINEARIZABLE,
    "lease": LEASE_READ,
    "stale": STALE,
}

TTL_S_MAX = 9 * 10**9
"""The longest allowed TTL in seconds, as in etcd."""


class Unset(Enum):
    """The type of UNSET, the default for arguments where None is a valid value."""

    UNSET = 0

    def __repr__(self) -> str:
        return "UNSET"


UNSET = Unset.UNSET


def to_bytes(text: object) -> Value:
    """Convert `str` (as UTF-8) or a bytes-like object to bytes."""
    if type(text) is bytes:
        return Value(text)
    if isinstance(text, str):
        return Value(text.encode())
    if isinstance(text, bytes | bytearray | memoryview):
        return Value(bytes(text))
    raise TypeError(
        f"expected bytes or str, not {type(text).__name__};"
        " to store other values, create the clerk with codec='json'"
    )


def encode_key(key: Text) -> Key:
    """Convert a key to bytes, and check that it is not empty."""
    if type(key) is not bytes:
        if not isinstance(key, str | bytes | bytearray | memoryview):
            raise TypeError(f"a key must be bytes or str, not {type(key).__name__}")
        key = key.encode() if isinstance(key, str) else bytes(key)
    if not key:
        raise ValueError("a key must not be empty")
    return Key(key)


def space_name(name: Text) -> Name:
    """Convert the name of a keyspace to bytes, and check its length."""
    encoded = to_bytes(name)
    if not 0 < len(encoded) <= NAME_BYTES_MAX:
        raise ValueError(f"a space name must have 1 to {NAME_BYTES_MAX} bytes, not {len(encoded)}")
    return Name(encoded)


def key_range(prefix: Text | None, start: Text = b"", end: Text = b"") -> tuple[bytes, bytes]:
    """Return `[start, end)` for a prefix or for explicit bounds. An empty bound means no limit."""
    if prefix is None:
        return to_bytes(start), to_bytes(end)
    if start or end:
        raise ValueError("pass either a prefix or start and end, not both")
    start = to_bytes(prefix)
    return start, prefix_end(start)


def to_seconds(duration: Duration, name: str) -> float:
    """Convert a number of seconds or a timedelta to seconds.

    Any other type raises a TypeError, whose message calls the argument `name`.
    """
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, bool) or not isinstance(duration, int | float):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {duration!r}")
    return duration


def to_milliseconds(ttl: Duration, name: str = "ttl") -> int:
    """Check a TTL and round it up to milliseconds."""
    seconds = to_seconds(ttl, name)
    if not 0 < seconds <= TTL_S_MAX:
        raise ValueError(
            f"{name} must be more than 0 and at most {TTL_S_MAX} seconds, not {seconds}"
        )
    return math.ceil(seconds * 1000)


@cache
def consistency_code(consistency: str) -> int:
    """Return the wire code of a consistency level."""
    if consistency not in CONSISTENCY_LEVELS:
        raise ValueError(
            f"consistency must be 'linearizable', 'lease' or 'stale', not {consistency!r}"
        )
    return CONSISTENCY_LEVELS[consistency]


class DecodeError(ValueError):
    """A stored value is not valid for the clerk's codec. The request itself succeeded."""


class Codec[V = bytes](NamedTuple):
    """Converts between Python values and stored bytes.

    Examples:
        >>> users = Codec(lambda user: user.model_dump_json().encode(), User.model_validate_json)
        >>> db = Clerk(codec=users)

    Attributes:
        encode: Converts a value to bytes.
        decode: Converts bytes to a value.
        name: Appears in reprs and error messages.
        empty: What `get` returns for a missing key.
        empty_bytes: The encoding of `empty`, if it can be stored.
        can_increment: Whether `decode` understands the decimal digits that `increment` stores.
        can_append: Whether two concatenated encodings are a valid encoding.
    """

    encode: Callable[[V], bytes]
    decode: Callable[[bytes], V]
    name: str = "custom"
    empty: V | None = None
    empty_bytes: bytes | None = None
    can_increment: bool = False
    can_append: bool = False

    def __repr__(self) -> str:
        return f"<Codec {self.name}>"


BYTES: Codec[bytes] = Codec(to_bytes, bytes, "bytes", b"", b"", can_increment=True, can_append=True)


_OWNERS = {
    b"//lock/": "lock or election",
    b"//semaphore/": "semaphore",
    b"//queue/": "queue",
    b"//job/": "scheduler",
    b"//history/": "scheduler",
}
"""What each `RECIPE_MARK` in a key belongs to."""


def decode_value[V](codec: Codec[V], key: bytes, value: bytes, advice: str = "") -> V:
    """Decode a value, or raise a DecodeError that names the key.

    A recipe that reads its own value passes `advice` for that error. Otherwise, a recipe's key is
    taken to be in the way of the application's.
    """
    try:
        return codec.decode(value)
    except Exception as error:
        if is_interruption(error):
            raise
        message = f"the {codec.name} codec cannot decode the value of {key!r}: {error}"
        advice = advice or _explain_owner(key)
        raise DecodeError(f"{message}. {advice}" if advice else message) from error


def _explain_owner(key: bytes) -> str:
    """Return the advice for a key of a recipe or a job, or "" if the key is the application's."""
    mark = RECIPE_MARK.search(key)
    if mark is None:
        return ""
    name = key[: mark.start()].decode(errors="replace")
    kind = _OWNERS[mark[0]]
    suggestion = f"{name.replace('/', '-')}-{kind.split()[0]}"
    return (
        f"The key belongs to the {kind} {name!r}, which keeps its keys under {name + '//'!r}."
        f" Give that a name outside the range that you read, such as {suggestion!r}, or read a"
        " narrower prefix"
    )


def encode_if_text(value: Any) -> Value:  # noqa: ANN401 - anything that a codec accepts
    """Convert a string or bytes-like value to bytes.

    Any other value is returned unchanged, for the client's codec to encode later.
    """
    if type(value) is bytes or not isinstance(value, str | bytes | bytearray | memoryview):
        return Value(value)
    return to_bytes(value)
