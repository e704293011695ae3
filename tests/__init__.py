"""Kvorum's tests. They always import the checkout that they are in."""

from pathlib import Path

ROOT = Path(__file__).parent.parent
"""The root of the repository."""
