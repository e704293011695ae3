"""The build hook for editable installs.

The repository root is the package, but a checkout may have any name. For an editable install, the
hook links `build/editable/kvorum` to the root, and the install puts `build/editable` on `sys.path`.
"""

import subprocess
import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class BuildHook(BuildHookInterface):
    """Links the checkout for an editable install."""

    def initialize(self, version: str, _build_data: dict[str, Any]) -> None:
        """Run before the wheel is built."""
        link = Path(self.root, "build", "editable", "kvorum")
        if version != "editable" or link.exists():
            return
        link.parent.mkdir(parents=True, exist_ok=True)
        if sys.platform == "win32":  # unlike a symlink, a junction needs no privileges
            subprocess.run(["cmd", "/c", "mklink", "/J", link, self.root], check=True)  # noqa: S603, S607
        else:
            link.symlink_to("../..")
