"""Kvorum's tests. They always import the checkout that they are in."""

from contextlib import ExitStack
from pathlib import Path

ROOT = Path(__file__).parent.parent
"""The root of the repository."""

RESERVATIONS = ExitStack()
"""The ports that ports.py has reserved. conftest.py releases them after each test module."""
