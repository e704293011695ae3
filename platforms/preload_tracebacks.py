"""Imports what the standard library needs to format a traceback.

Nodes, gateways and workers import this module, so that they can log an exception without a free
descriptor. It is separate from preload.py because it would add 20 ms to the start of every command.
"""

# ruff: noqa: F401

import ast
import difflib
import inspect
import tokenize
import unicodedata
from contextlib import suppress

with suppress(ImportError):  # these are private, so a later Python may lack them
    import _ast_unparse  # type: ignore[import-not-found]  # also formats an undefined annotation
    import _colorize
    import _suggestions  # type: ignore[import-not-found]
