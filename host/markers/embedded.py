"""The marker files that the processes attached to an embedded node look for."""

from .marker import Marker

DOWN = Marker("embedded.down")
"""Keeps them from starting the node again after `kvorum down`."""

UNINSTALLED = Marker("embedded.uninstalled")
"""Asks them to replace a supervisor whose installation has been deleted."""
