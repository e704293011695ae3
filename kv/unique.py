"""A base class for structs in compiled modules, where mypyc ignores options such as `eq=False`."""

from msgspec import Struct


class Unique(Struct, eq=False):
    """A struct that is compared and hashed by identity."""
