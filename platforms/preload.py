"""Imports the modules that the standard library would otherwise import on first use.

Without a free descriptor, an import fails. A child that is forked while another thread imports a
module can hang. The client and the event log therefore import this module.
"""

# ruff: noqa: F401

import annotationlib  # for typing
import copy  # for collections and dataclasses
import glob  # for pathlib
import heapq  # for collections
import inspect  # for contextlib
import shutil  # for pathlib
