"""Builds random requests from protobuf descriptors. One shape can be built at any size."""

from collections.abc import Callable, Iterator
from itertools import count
from random import Random
from typing import Any, NamedTuple

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

STORED = {b"~large": bytes(300_000), b"~small": b"value"}
"""The keys that exist before each request. A node leaves the large one out of a Txn's result."""

LEASE = 7

PLAIN: dict[int, tuple[Any, ...]] = {
    FieldDescriptor.TYPE_BOOL: (True,),
    FieldDescriptor.TYPE_INT64: (1, LEASE),
    FieldDescriptor.TYPE_UINT64: (2, LEASE),
}

_LONG = 20_000
EXTREME: dict[int, tuple[Any, ...]] = {
    FieldDescriptor.TYPE_BOOL: (True,),
    FieldDescriptor.TYPE_INT64: (1, 2, LEASE, -1, 2**31, 2**53, 2**63 - 1, -(2**63)),
    FieldDescriptor.TYPE_UINT64: (1, 2, 2**32, 2**63, 2**64 - 1),
    FieldDescriptor.TYPE_ENUM: (0, 1, 1, 2, 2, 3, 4, 5, -1, 2**31 - 1),
    FieldDescriptor.TYPE_BYTES: (b"\0", b"a", b"a/7", b"\xff", b"\xff" * _LONG, *STORED),
    FieldDescriptor.TYPE_STRING: ("a", "a", "b", "\0", "é.", "3.6", "http://[", "é" * _LONG),
}


class Scale(NamedTuple):
    """The ways in which a request can grow."""

    fanout: int = 1  # the elements of repeated fields
    length: int = 1  # the length of keys, values and names
    messages: int = 1  # the messages of a stream


Maker = Callable[[Scale], Any]


class Shape:
    """A random choice of fields and values for a message type.

    Args:
        descriptor: The message type.
        random: Makes the choices.
        is_extreme: Whether to use boundary values. Otherwise the values are likely to be valid and
            keys are distinct, so that even a large request passes the first checks.
    """

    def __init__(self, descriptor: Any, random: Random, *, is_extreme: bool) -> None:  # noqa: ANN401
        self._random = random
        self._is_extreme = is_extreme
        self._numbers = count()
        self._depth = random.choice((0, 2, 2, 4, 4))  # of the innermost message with lists
        self._stored_share = random.choice((0, 0, 0.5))
        self._type = GetMessageClass(descriptor)
        self._make = self._message(descriptor, depth=0)

    def build(self, scale: Scale) -> list[Message]:
        """Return the messages of one call."""
        return [self._type(**self._make(scale)) for _ in range(scale.messages)]

    def _message(self, descriptor: Any, depth: int) -> Maker:  # noqa: ANN401
        makers = {field.name: self._field(field, depth) for field in self._pick(descriptor, depth)}

        def make(scale: Scale) -> dict[str, Any]:
            fields = {name: maker(scale) for name, maker in makers.items()}
            if "range_end" in fields and not self._is_extreme:
                # Reading the request's own writes over and over would rightly be quadratic.
                fields["range_end"] = fields["key"] + b"\xff"
            return fields

        return make

    def _pick(self, descriptor: Any, depth: int) -> Iterator[Any]:  # noqa: ANN401
        for oneof in descriptor.oneofs:
            # With all leaves at one depth, they grow at the same rate, and can interact.
            goes_deeper = depth < self._depth
            fitting = [each for each in oneof.fields if has_lists(each.message_type) == goes_deeper]
            yield self._random.choice(fitting or oneof.fields)
        for field in descriptor.fields:
            if not field.containing_oneof and self._random.random() < self._chance_of(field):
                yield field

    def _chance_of(self, field: Any) -> float:  # noqa: ANN401
        if self._is_extreme:
            return 0.8 if field.name == "key" else 0.5
        if field.name in ("key", "name"):
            return 1
        if field.is_repeated:
            return 0.5
        return 0.8 if field.message_type else 0.1

    def _field(self, field: Any, depth: int) -> Maker:  # noqa: ANN401
        if not field.is_repeated:
            return self._value(field, depth)
        makers = [self._value(field, depth) for _ in range(self._random.randint(1, 3))]
        return lambda scale: [maker(scale) for maker in makers for _ in range(scale.fanout)]

    def _value(self, field: Any, depth: int) -> Maker:  # noqa: ANN401
        if field.message_type:
            return self._message(field.message_type, depth + 1)
        if self._is_extreme:
            choices = EXTREME[field.type]
        elif field.enum_type:
            choices = tuple(field.enum_type.values_by_number)
        elif field.type in PLAIN:
            choices = PLAIN[field.type]
        elif field.name == "key" and self._random.random() < self._stored_share:
            choices = tuple(STORED)
        else:
            return self._distinct_text  # protobuf accepts ASCII bytes for a string too
        value = self._random.choice(choices)
        return lambda _: value

    def _distinct_text(self, scale: Scale) -> bytes:
        return b"%06x" % next(self._numbers) + b"x" * scale.length


def has_lists(descriptor: Any) -> bool:  # noqa: ANN401
    """Return whether a message type, which may be None, has a repeated field of messages."""
    fields = descriptor.fields if descriptor else ()
    return any(field.is_repeated and field.message_type for field in fields)


def damage_bytes(data: bytes, random: Random) -> bytes:
    """Replace a random part of the data."""
    start = random.randint(0, len(data))
    end = random.choice((start, start + 1, len(data)))
    return data[:start] + random.randbytes(random.randrange(3)) + data[end:]


JSON_VALUES: tuple[Any, ...] = (
    *(None, True, 0, -1, 1.5, 2**64, 1e308, float("inf"), float("nan")),
    *("", "1", "1e3", "[1]", "not base64!", "YQ=", "é", "\ud800", "\0"),
    *([], [None], [[]], ["\ud800"], {}, {"\ud800": 1}, {"key": {}}),
)


def damage_json(value: Any, random: Random) -> Any:  # noqa: ANN401
    """Replace one value in a JSON document with one of any type."""
    if not (value and isinstance(value, dict | list)) or random.random() < 0.1:
        return random.choice(JSON_VALUES)
    place: Any = random.choice(list(value) if isinstance(value, dict) else range(len(value)))
    value[place] = damage_json(value[place], random)
    return value
