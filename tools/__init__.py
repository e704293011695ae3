"""Scripts that build Kvorum and generate its files. None of them is part of the wheel."""

from pathlib import Path

ROOT = Path(__file__).parents[1]
