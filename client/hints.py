"""Error messages that name the right call when a user guesses one from another library.

None of this is visible to type checkers, so they still reject the wrong call.
"""

from collections.abc import Callable, Mapping
from functools import wraps
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

CLERK_METHODS = {
    "from_url": "pass the URL to the constructor",
    "set": "use put(key, value, ttl=seconds), or create(key, value) to set only a missing key",
    **dict.fromkeys(("setex", "psetex"), "use put(key, value, ttl=seconds)"),
    **dict.fromkeys(("setnx", "put_if_not_exists"), "use create(key, value)"),
    "getset": "use put(key, value, previous=True)",
    "replace": "use compare_and_set(key, expected, value)",
    "getex": "use get(key, ttl=seconds)",
    "mget": "use get_many(keys)",
    "mset": "use put_many(mapping)",
    **dict.fromkeys(("incr", "incrby"), "use increment(key, amount)"),
    **dict.fromkeys(("decr", "decrby"), "use increment(key, -amount)"),
    **dict.fromkeys(("keys", "items", "scan_iter", "get_prefix", "get_all"), "use scan(prefix)"),
    "get_range": "use scan(start=start, end=end)",
    **dict.fromkeys(("watch_prefix", "pubsub", "subscribe"), "use watch(prefix)"),
    "add_watch_callback": "use watch(key=key).each(callback)",
    "add_watch_prefix_callback": "use watch(prefix).each(callback)",
    **dict.fromkeys(("ping", "info", "status"), "use admin.statuses()"),
    "members": "use admin.members()",
}

CLERK_ARGUMENTS = {
    **dict.fromkeys(("host", "port", "url"), 'pass "host:port" or a URL as the first argument'),
    **dict.fromkeys(("user", "username", "password"), "pass login=(user, password)"),
    "decode_responses": 'pass codec="text"',
    "db": "use space(name)",
}

PUT_ARGUMENTS = {
    **dict.fromkeys(("ex", "px"), "pass ttl=seconds"),
    "nx": "use create(key, value)",
    "xx": "pass must_exist=True",
    "keepttl": "pass keep_lease=True",
    **dict.fromkeys(("get", "prev_kv"), "pass previous=True"),
}

WATCH_ARGUMENTS = {
    "callback": "use watch(...).each(callback)",
    "start_revision": "pass after=revision - 1",
    "prev_kv": "pass previous=True",
}

PIPELINE_METHODS = {
    "execute": "use wait(), or the clerk's txn(then=[...]) to apply writes atomically",
    **dict.fromkeys(("set", "put"), "use submit(op.put(key, value))"),
    **{name: f"use submit(op.{name}(key))" for name in ("get", "delete")},
}

LEASE_METHODS = {
    **dict.fromkeys(("refresh", "keep_alive"), "the clerk renews the lease in the background"),
    **dict.fromkeys(("keys", "remaining_ttl"), "use the clerk's time_to_live(lease)"),
}


def argument_hints(hints: Mapping[str, str]) -> Callable[[F], F]:
    """Return a decorator that explains keyword arguments that a function does not support.

    `hints` maps each such argument to advice on what to use instead. Passing the argument raises a
    `TypeError` with that advice.
    """

    def decorate(function: F) -> F:
        @wraps(function)
        def wrapper(*args: object, **kwargs: object) -> object:
            for name in kwargs:
                if name in hints:
                    raise TypeError(
                        f"{function.__qualname__}() has no argument {name!r}; {hints[name]}"
                    )
            return function(*args, **kwargs)

        return cast("F", wrapper)

    return decorate


def _no_attribute(cls: "type[AttributeHints]", name: str, instance: object) -> NoReturn:
    message = f"{cls.__name__!r} has no attribute {name!r}"
    if hint := cls._hints.get(name):
        raise AttributeError(f"{message}; {hint}", name=None, obj=None)
    raise AttributeError(message, name=name, obj=instance)  # Python suggests a similar name


class _HintingType(type):
    if not TYPE_CHECKING:

        def __getattr__(cls, name: str) -> NoReturn:
            _no_attribute(cls, name, cls)


class AttributeHints(metaclass=_HintingType):
    """A base class whose `AttributeError` names the method to use instead of the missing one."""

    _hints: ClassVar[Mapping[str, str]] = {}

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            _no_attribute(type(self), name, self)


class ProcessLocal:
    """A base class of objects that cannot be pickled, whose error says what to do instead."""

    _instead: ClassVar[str] = "pass the clerk, and create this object in the other process"

    def __reduce__(self) -> NoReturn:
        name = type(self).__name__
        raise TypeError(f"cannot pickle this {name}, which belongs to one process: {self._instead}")


class ClerkHints(AttributeHints):
    """Explains what to call when a client is used like a dict, or like another library's client."""

    _hints = CLERK_METHODS

    if not TYPE_CHECKING:

        def __getitem__(self, key: object) -> NoReturn:
            """Not supported; use `get`."""
            raise TypeError("a clerk is not a mapping; use get(key), or scan(prefix) to iterate")

        def __setitem__(self, key: object, value: object) -> NoReturn:
            """Not supported; use `put`."""
            raise TypeError("a clerk is not a mapping; use put(key, value)")

        def __delitem__(self, key: object) -> NoReturn:
            """Not supported; use `delete`."""
            raise TypeError("a clerk is not a mapping; use delete(key)")

        def __contains__(self, key: object) -> NoReturn:
            """Not supported with asyncio; use `exists`."""
            raise TypeError("`in` cannot be awaited; use `await clerk.exists(key)`")
