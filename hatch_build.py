"""Build hook that makes the checkout importable as `kvorum` in an editable install.

The repository root is the package, but a checkout may have any name. The hook links
`build/editable/kvorum` to the root, and the install puts `build/editable` on `sys.path`.
"""

import subprocess
import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class EditableLink(BuildHookInterface):
    """A build hook that makes the checkout importable as `kvorum` in an editable install."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002
        """For an editable install, link `build/editable/kvorum` to the repository root."""
        link = Path(self.root, "build", "editable", "kvorum")
        if version != "editable" or link.exists():
            return
        link.parent.mkdir(parents=True, exist_ok=True)
        if sys.platform == "win32":  # unlike a symlink, a junction needs no privileges
            subprocess.run(["cmd", "/c", "mklink", "/J", link, self.root], check=True)  # noqa: S603, S607
        else:
            link.symlink_to("../..")
