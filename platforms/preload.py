"""Imports the modules that the standard library would otherwise import on first use.

Without a free descriptor, an import fails, so the process could not even log a traceback. A child
that is forked while another thread imports a module can hang. The client and the event log
therefore import this module.
"""

# ruff: noqa: F401

import annotationlib  # for typing
import ast  # for traceback
import copy  # for collections and dataclasses
import difflib  # for traceback
import glob  # for pathlib
import heapq  # for collections
import inspect  # for contextlib and traceback
import shutil  # for pathlib
import tokenize  # for linecache
import unicodedata  # for traceback
from contextlib import suppress

with suppress(ImportError):  # these are private, so a later Python may lack them
    import _ast_unparse  # type: ignore[import-not-found]  # for annotations with undefined names
    import _colorize  # for traceback
    import _suggestions  # type: ignore[import-not-found]  # for traceback
