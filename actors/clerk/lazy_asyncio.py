"""Stands in for `asyncio`, and imports it on first use.

It is for modules that both clients share. A program with a blocking clerk would otherwise spend a
tenth of its start on importing asyncio and ssl.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import *  # noqa: F403
else:

    def __getattr__(name: str) -> object:
        if name.startswith("_"):  # such as `__path__`, which tools look for in every module
            raise AttributeError(name)
        value = getattr(import_module("asyncio"), name)
        globals()[name] = value
        return value
