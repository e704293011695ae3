"""Lists the stable API in tests/client/surface.txt: `make generate`.

docs/reference/api/stability.md explains what belongs there. Type annotations are left to
typing_cases.py, because their text differs between versions of Python.
"""

import inspect
import re
from collections.abc import Callable, Iterator
from enum import Enum
from pathlib import Path
from typing import Any

import kvorum
from kvorum import client, jobs, op

RECORD = Path(__file__).parents[1] / "tests/client/surface.txt"

CONSTRUCTED = {"AsyncClerk", "Clerk", "Cluster", "Codec", "Credentials"}
CONSTRUCTED |= {"jobs.AsyncQueue", "jobs.AsyncScheduler", "jobs.Queue", "jobs.Scheduler"}
CONSTRUCTED |= {"jobs.JobCollector"}
"""The classes that applications call. They get all other objects from methods."""

RETURNED = [client.Alarm, client.ListedMember, client.Permission, client.Status, client.UserInfo]
"""The records that `Admin` returns, which have no public name."""

OPAQUE = {"op.Compare", "op.Request"}

PROTOCOLS = {"enter", "aenter", "iter", "aiter", "await", "len", "getitem", "contains", "index"}


def describe() -> str:
    names = {name: getattr(kvorum, name) for name in ["open", *kvorum.__all__] if name != "op"}
    names |= {f"op.{name}": getattr(op, name) for name in op.__all__}
    names |= {f"jobs.{name}": getattr(jobs, name) for name in jobs.__all__}
    names |= {f"(returned) {cls.__name__}": cls for cls in RETURNED}
    return "".join(f"{line}\n" for name in sorted(names) for line in _lines(name, names[name]))


def _lines(name: str, value: Any) -> Iterator[str]:  # noqa: ANN401 - anything public
    if name in OPAQUE or not _is_defined(value):
        yield name
    elif not inspect.isclass(value):
        yield _signature(name, value)
    else:
        yield _signature(name, value) if name in CONSTRUCTED else name
        if issubclass(value, BaseException):
            yield from (f"{name} is a {base.__name__}" for base in value.__bases__)
        yield from _members(name, value)


def _is_defined(value: object) -> bool:
    """Return whether a value is a class or a function, rather than a type alias."""
    return inspect.isclass(value) or (callable(value) and type(value).__module__ != "typing")


def _members(name: str, cls: type) -> list[str]:
    if issubclass(cls, Enum):
        return [f"{name}.{member.name} = {member.value}" for member in cls]
    members: dict[str, object] = {}
    for base in [cls] if issubclass(cls, BaseException) else reversed(cls.__mro__):
        if base.__module__.startswith("kvorum."):
            _, _, attributes = (base.__doc__ or "").partition("Attributes:")
            members |= dict.fromkeys(
                re.findall(r"^ +(\w+): ", attributes.split("\n\n")[0], re.MULTILINE)
            )
            members |= vars(base)
    return [
        _signature(f"{name}.{key}", value) if inspect.isfunction(value) else f"{name}.{key}"
        for key, value in sorted(members.items())
        if not key.startswith("_") or (key.endswith("__") and key.strip("_") in PROTOCOLS)
    ]


def _signature(name: str, function: Callable[..., object]) -> str:
    parameters = [
        each.replace(annotation=each.empty, default=_stable(each.default))
        for each in inspect.signature(function).parameters.values()
        if each.name != "self"
    ]
    is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
    return f"{name}{inspect.Signature(parameters)}{' async' * is_async}"


def _stable(default: object) -> object:
    return default.__name__ if inspect.isfunction(default) else default


if __name__ == "__main__":
    RECORD.write_text(describe())
