"""The build hook, which records the version and supports editable installs.

The repository root is the package, but a checkout may have any name. For an editable install, the
hook links `build/editable/kvorum` to the root, and the install puts `build/editable` on `sys.path`.
"""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).parents[1]


class BuildHook(BuildHookInterface):
    """Writes the file that `kvorum.__version__` comes from, and links an editable install."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Run before the wheel is built."""
        if version == "editable":
            file = ROOT / "VERSION"
            self._link()
        else:
            self._directory = TemporaryDirectory()  # it must outlive the build
            file = Path(self._directory.name, "VERSION")
            build_data["force_include"][str(file)] = "VERSION"
        file.write_text(self.metadata.version)

    def _link(self) -> None:
        link = ROOT / "build/editable/kvorum"
        if link.exists():
            return
        link.parent.mkdir(parents=True, exist_ok=True)
        if sys.platform == "win32":  # unlike a symlink, a junction needs no privileges
            subprocess.run(["cmd", "/c", "mklink", "/J", link, ROOT], check=True)  # noqa: S607
        else:
            link.symlink_to("../..")
