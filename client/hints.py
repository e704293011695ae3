"""Errors that say what to do instead of a wrong call."""

from typing import TYPE_CHECKING, ClassVar, NoReturn

CLERK_METHODS = {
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
"""The methods of redis-py and python-etcd3 that a user may look for on a clerk."""


class ClerkHints:
    """A base class whose `AttributeError` names the method to use instead of the missing one."""

    if not TYPE_CHECKING:  # hidden from type checkers, which would then accept any method

        def __getattr__(self, name: str) -> NoReturn:
            message = f"{type(self).__name__!r} has no attribute {name!r}"
            if hint := CLERK_METHODS.get(name):
                raise AttributeError(f"{message}; {hint}", name=None, obj=None)
            raise AttributeError(message, name=name, obj=self)  # Python suggests a similar name


class ProcessLocal:
    """A base class of objects that cannot be pickled, whose error says what to do instead."""

    _instead: ClassVar[str] = "pass the clerk, and create this object in the other process"

    def __reduce__(self) -> NoReturn:
        name = type(self).__name__
        raise TypeError(f"cannot pickle this {name}, which belongs to one process: {self._instead}")
