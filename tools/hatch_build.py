"""The version of a build, and the hook that records it and supports editable installs.

The repository root is the package, but a checkout may have any name. For an editable install, the
hook links `build/editable/kvorum` to the root, and the install puts `build/editable` on `sys.path`.
"""

import hashlib
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SERIES = "0.1"

ROOT = Path(__file__).parents[1]


def describe() -> str:
    """Return the version of this tree: `SERIES`, the number of commits, and a label.

    The number is 0 without the full history. The label tells different builds apart even then,
    because pip skips a version that is installed. Only a tagged release has none. A build from a
    source distribution does not get here, because hatchling takes the version from its PKG-INFO.
    """
    has_history = _git("rev-parse", "--is-shallow-repository") == "false"
    version = f"{SERIES}.{(has_history and _git('rev-list', '--count', 'HEAD')) or 0}"
    commit = _git("rev-parse", "--short=8", "HEAD")
    if not commit or _git("status", "--porcelain", "--untracked-files=no"):
        return f"{version}+src{_digest_sources()}"
    is_release = f"v{version}" in _git("tag", "--points-at", "HEAD").split()
    return version if is_release else f"{version}+g{commit}"


def _git(*arguments: str) -> str:
    """Return a command's output, or "" if git is missing or the tree is not a checkout."""
    # Naming the directory keeps git from using an enclosing repository, or checking the owner.
    command = ["git", f"--git-dir={ROOT / '.git'}", "--no-optional-locks", *arguments]
    try:
        result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return ""
    return result.stdout.strip()


def _digest_sources() -> str:
    build = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["tool"]["hatch"]["build"]
    digest = hashlib.sha256()
    for name in build["targets"]["wheel"]["only-include"]:
        for path in [ROOT / name, *sorted((ROOT / name).rglob("*"))]:
            if path.is_file() and path.suffix != ".pyc":
                digest.update(path.read_bytes())
    return digest.hexdigest()[:8]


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
