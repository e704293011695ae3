"""Spaces: sets of keys that have names, and nothing to do with each other."""

from typing import Any, NamedTuple, TypeVar, overload

from ...messages.client import VALUE_BYTES_LIMIT, Operation
from ...messages.codec import INTEGER_MAX, CodecError
from .command import (
    HEAVY,
    LONG,
    NAME_BYTES_MAX,
    READ,
    Command,
    Keys,
    Name,
    Parts,
    Request,
    Text,
    Validator,
    value_of,
)
from .transaction import Compare

T = TypeVar("T")


class CreateSpace(NamedTuple):
    """It has no keys at first."""

    name: Name
    history: int
    value_bytes_max: int

    def apply(self, keys: Keys) -> bool:
        """Create it; False if there is one of that name."""
        return keys.create_space(*self)


class DropSpace(NamedTuple):
    """All of its keys are gone at once; the disk gets their room back in the background."""

    name: Name

    def apply(self, keys: Keys) -> bool:
        """Drop it; False if there is none."""
        return bool(self.name) and keys.drop_space(self.name)


class ListSpaces(NamedTuple):
    """But the one without a name."""

    def apply(self, keys: Keys) -> tuple[tuple[Any, ...], ...]:
        """Find them."""
        _, *spaces = keys.spaces.values()
        return tuple(
            (name, create_revision, history, value_bytes_max)
            for name, _, create_revision, history, value_bytes_max in spaces
        )


class InSpace(NamedTuple):
    """Another operation, on the keys of a space."""

    name: Name
    operation: Parts

    def apply(self, keys: Keys) -> Any:  # noqa: ANN401 - as the operation defines it
        """Do it there."""
        with keys.space(self.name):
            return keys.execute(self.operation)

    @property
    def parts(self) -> tuple[Operation, ...]:
        """What it executes."""
        return (self.operation,)

    def inspect(self, inspector: Validator, number: int, depth: int) -> bool:
        """Whether the operation is within the limits, and is what the number tells of it."""
        known = inspector.all if depth == 1 else inspector.parts
        fits = inspector.parts_fit(self.parts, depth, known)
        if (number ^ self.operation[0]) & (READ | HEAVY | LONG):
            raise CodecError("an operation of another kind than its number tells")
        return fits


class SpaceInfo(NamedTuple):
    """What is known of a space."""

    name: str
    create_revision: int  # the revision that created it
    history: int  # so many revisions of its past can be read, if the store keeps them
    value_bytes_max: int


def create_space(
    name: Text,
    history: int = INTEGER_MAX,
    value_bytes_max: int = VALUE_BYTES_LIMIT,
    timeout: float | None = None,
) -> Request[bool]:
    """Create a space, whose keys are its own; returns False if there is one of that name."""
    return Request(CreateSpace(name_of(name), history, value_bytes_max), timeout)


def drop_space(name: Text, timeout: float | None = None) -> Request[bool]:
    """Remove a space and all of its keys, at once; returns whether there was one."""
    return Request(DropSpace(name_of(name)), timeout)


def spaces(level: str = "linearizable", timeout: float | None = None) -> Request[list[SpaceInfo]]:
    """All spaces that were created."""

    def result(told: tuple[tuple[Any, ...], ...]) -> list[SpaceInfo]:
        return [SpaceInfo(name.decode(errors="replace"), *rest) for name, *rest in told]

    return Request(ListSpaces(), timeout, level, None, result)


@overload
def in_space(name: Text, request: Request[T]) -> Request[T]: ...
@overload
def in_space(name: Text, request: Compare) -> Compare: ...
def in_space(name: Text, request: Request[T] | Compare) -> Request[T] | Compare:
    """The same request or compare, for the keys of that space; with "" for those of none."""
    if isinstance(request, Compare):
        return request._replace(space=value_of(name)) if request.space is None else request
    command: Command = InSpace(Name(value_of(name)), request.command)  # type: ignore[arg-type]
    return request._replace(command=command)


def name_of(given: Text) -> Name:
    """The bytes of a name."""
    name = value_of(given)
    if not name:
        raise ValueError("the name of a space is empty")
    if len(name) > NAME_BYTES_MAX:
        raise ValueError(f"the name of a space is longer than {NAME_BYTES_MAX} bytes")
    return Name(name)
