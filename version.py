"""The version of this build, which tools/hatch_build.py writes into a file beside this one."""

from pathlib import Path

try:
    __version__ = Path(__file__).with_name("VERSION").read_text("ascii")
except OSError:
    __version__ = "0.1.0"
